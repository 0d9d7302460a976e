package leasehold;

import java.util.Locale;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.function.Supplier;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * A client's checks for application code that its locks may not protect. All are heuristics, so
 * they only log warnings.
 */
final class Checks {
  private static final boolean IS_ON = readMode();
  private static final int WARNINGS_MAX = 100;
  private static final Pattern LAZY_TYPES =
      Pattern.compile(
          "java\\.util\\.(Spliterators\\$\\dAdapter|stream\\.BaseStream)|.*(Flow\\$|reactivestreams\\.)Publisher"
              + "|io\\.(reactivex|smallrye\\.mutiny)\\..*|kotlin.*\\.(Sequence|Flow|Job)");

  /**
   * Types that look lazy but have no work left: a stream without operations, and publishers of
   * values that exist already.
   */
  private static final Pattern FINISHED_TYPES =
      Pattern.compile(
          "java\\.util\\.stream\\.\\w+\\$Head|(reactor|io)\\..*(Just|Empty|Array|Iterable|KnownItem)");

  /**
   * Whether a result of this class may do its work only when it is used. That includes a lambda
   * that implements Runnable, Callable or Supplier, which is recognized by its hidden class.
   */
  private static final ClassValue<Boolean> IS_LAZY =
      new ClassValue<>() {
        @Override
        protected Boolean computeValue(Class<?> type) {
          if (FINISHED_TYPES.matcher(type.getName()).matches()) {
            return false;
          }
          return type.isHidden()
                  && Stream.of(Runnable.class, Callable.class, Supplier.class)
                      .anyMatch(task -> task.isAssignableFrom(type))
              || LAZY_TYPES.matcher(type.getName()).matches()
              || type.getSuperclass() != null && get(type.getSuperclass())
              || Stream.of(type.getInterfaces()).anyMatch(this::get);
        }
      };

  private final Set<String> warned = ConcurrentHashMap.newKeySet();
  private final Set<String> broken = ConcurrentHashMap.newKeySet();

  private static boolean readMode() {
    String mode =
        Objects.toString(System.getenv("LEASEHOLD_CHECKS"), "").strip().toLowerCase(Locale.ROOT);
    if (!mode.matches("|warn|off|strict")) {
      Events.warn(
          "LEASEHOLD_CHECKS is `" + mode + "`, which acts as `warn`; use warn, off or strict");
    }
    return !mode.equals("off");
  }

  void returned(Guard guard, @Nullable Object result) {
    warn(
        "lazy results",
        guard,
        () ->
            (result instanceof Future<?> future
                    ? !future.isDone()
                    : result != null && IS_LAZY.get(result.getClass()))
                ? "does not cover the work behind the returned "
                    + result.getClass().getName()
                    + ", which may run after the release; return a plain value or a"
                    + " CompletableFuture"
                : null);
  }

  void closedElsewhere(Guard guard) {
    if (guard.custody.mayHaveAdmittedLaterTask) {
      warn(
          "re-entry",
          guard,
          () ->
              "was passed to another thread, and re-entered by what may be a later task of its"
                  + " first thread; for a guard that you pass on, remove reentrant()");
    }
  }

  /**
   * Warns that a caller was refused a lock because its own thread holds it. The remedy is logged,
   * because a failed {@code tryAcquire} throws no exception that could name it.
   */
  void keptOut(ThreadHolds.Entry holder, String obstacle) {
    if (holder.source() == ThreadHolds.Source.REENTRANT_GUARD) {
      warn("re-entry", holder.guard(), () -> "is busy, because " + obstacle);
    }
  }

  /**
   * Warns once for each problem and family of names, such as {@code stock/1} and {@code stock/2}.
   */
  private void warn(String check, Guard guard, Supplier<@Nullable String> findProblem) {
    String problem = null;
    try {
      problem = IS_ON && !broken.contains(check) ? findProblem.get() : null;
    } catch (RuntimeException | LinkageError e) {
      if (broken.add(check)) {
        Events.warn(
            "the check for " + check + " has failed and is now off; locks still work: " + e);
      }
    }
    if (problem != null
        && warned.size() < WARNINGS_MAX
        && warned.add(guard.names().get(0).split("[/:\\d]", 2)[0] + problem)) {
      Events.warn("`" + String.join("`, `", guard.names()) + "` " + problem);
    }
  }
}
