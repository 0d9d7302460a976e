package leasehold;

import java.lang.ref.WeakReference;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/** The installed views of transactions: one for each application that shares this library. */
final class TransactionViews {
  private static final Transactions NONE = new Transactions() {};

  /** Latest first. */
  private static final List<WeakReference<Transactions>> VIEWS = new CopyOnWriteArrayList<>();

  /** The latest view stays even if nothing else refers to its class loader. */
  private static volatile Transactions latest = NONE;

  /** Only its own class keeps an earlier view, so an undeployed application can be collected. */
  private static final ClassValue<AtomicReference<Transactions>> ANCHORS =
      new ClassValue<>() {
        @Override
        protected AtomicReference<Transactions> computeValue(Class<?> type) {
          return new AtomicReference<>();
        }
      };

  private TransactionViews() {}

  static synchronized void install(Transactions view) {
    var added = new WeakReference<>(view);
    VIEWS.add(0, added);
    latest = view;
    ANCHORS.get(view.getClass()).set(view);
    VIEWS.removeIf(old -> old != added && isReplaced(old.get(), view));
  }

  private static boolean isReplaced(@Nullable Transactions old, Transactions view) {
    return old == null || sees(old.getClass(), view.getClass());
  }

  /**
   * Returns the view of the calling application, which the nearest frame identifies. The context
   * class loader would not do, because a pool's thread can have that of any application.
   */
  static Transactions current() {
    Transactions last = latest;
    if (sees(Client.class, last.getClass())) {
      return last;
    }
    List<Transactions> views =
        VIEWS.stream().map(WeakReference::get).filter(Objects::nonNull).toList();
    // Every caller sees a view that lies beside the library, so such a view identifies none.
    List<Transactions> own = views.stream().filter(v -> !sees(Client.class, v.getClass())).toList();
    return StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE)
        .walk(
            frames ->
                frames
                    .map(StackWalker.StackFrame::getDeclaringClass)
                    .filter(caller -> !sees(Client.class, caller))
                    .flatMap(caller -> own.stream().filter(view -> sees(caller, view.getClass())))
                    .findFirst())
        .orElseGet(() -> borrow(views));
  }

  /** For a caller without a view of its own: the one with an open transaction, or the latest. */
  private static Transactions borrow(List<Transactions> views) {
    Transactions usable = NONE;
    for (Transactions view : views) {
      try {
        if (view.current().isPresent()) {
          return view;
        }
        usable = usable == NONE ? view : usable;
      } catch (LinkageError expected) {
        // Its application is undeployed, and can no longer load classes.
      }
    }
    return usable;
  }

  /** Whether the loader of {@code other} is that of {@code type}, or one of its ancestors. */
  private static boolean sees(Class<?> type, Class<?> other) {
    ClassLoader wanted = other.getClassLoader();
    return wanted == null
        || Stream.iterate(type.getClassLoader(), Objects::nonNull, ClassLoader::getParent)
            .anyMatch(loader -> loader == wanted);
  }
}
