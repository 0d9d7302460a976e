package leasehold;

import java.util.Deque;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Predicate;
import org.jspecify.annotations.Nullable;

/**
 * The guards that belong to each thread, latest first. A thread has an entry only while it has one.
 *
 * <p>The native library decides on re-entry and deadlock by an owner's number. A thread gets a new
 * number for each lock, so that a hold can outlive its block without the thread's next task
 * re-entering it.
 */
final class ThreadHolds {
  private static final Map<Thread, Deque<Entry>> THREADS = new ConcurrentHashMap<>();
  private static final AtomicLong OWNERS = new AtomicLong();

  private ThreadHolds() {}

  /** How a guard came to belong to its thread. */
  enum Source {
    BLOCK,
    LOCK,
    REENTRANT_GUARD,
    TRANSACTION
  }

  /**
   * A block needs no stack of its own, because it is still on that of any later caller. {@code
   * refused} has the latest refused call for each number of nested tasks.
   */
  record Entry(
      Thread thread,
      Guard guard,
      Source source,
      int depth,
      @Nullable CallStack stack,
      Map<Long, CallStack> refused) {
    /** Whether the caller is another task, which the thread runs inside the holder's. */
    boolean isForeign(CallStack caller) {
      if (stack == null) {
        return source == Source.BLOCK && caller.insideBlock(depth).tasks() > 0;
      }
      return caller.tasks() > stack.tasks()
          && (isScoped() || stack.stepTo(caller) != CallStack.Step.NEXT_TASK);
    }

    /** Whether the caller continues a call that was refused this lock. */
    boolean hasRefused() {
      if (stack == null || refused.isEmpty()) {
        return false;
      }
      CallStack caller = CallStack.capture();
      CallStack call = refused.get(caller.tasks());
      // Coroutines that run the same code look alike, and the holder must still unlock.
      return call != null
          && call.stepTo(caller) == CallStack.Step.CONTINUED
          && (isForeign(caller)
              || stack.isCoroutine()
                  && stack.innermostTask().stepTo(caller.innermostTask())
                      != CallStack.Step.CONTINUED);
    }

    /** Whether it ends before its task leaves the thread. */
    boolean isScoped() {
      return source == Source.BLOCK || source == Source.TRANSACTION;
    }
  }

  static long newOwner() {
    return OWNERS.incrementAndGet();
  }

  /** This thread's hold on one of the request's locks; if possible, one that it could re-enter. */
  static Optional<Entry> holder(Request request) {
    return first(entry -> entry.guard.covers(request))
        .or(
            () ->
                first(entry -> entry.guard.isOn(request.client()) && entry.guard.overlaps(request)))
        .or(() -> first(entry -> entry.guard.overlaps(request)));
  }

  /**
   * Why the caller is another owner than its thread's holder, with the remedy; nothing if it
   * re-enters.
   */
  static Optional<String> obstacle(Entry holder, Request request) {
    CallStack caller = CallStack.capture();
    if (holder.isForeign(caller)) {
      return Optional.of(
          "this thread holds it for another task, inside which this one runs; if this is the"
              + " holder's own work, pass it the guard instead of locking again");
    }
    if (holder.stack == null || has(request, Entry::isScoped)) {
      return Optional.empty();
    }
    if (holder.stack.isCoroutine()) {
      return Optional.of(
          "this thread holds it for what may be another coroutine; put run() around nested calls,"
              + " or use callAsync()");
    }
    CallStack.Step step = holder.stack.stepTo(caller);
    if (step == CallStack.Step.CONTINUED || has(request, entry -> entry.source == Source.LOCK)) {
      return Optional.empty();
    }
    // A guard can be passed on, and a loop looks like a pool's next task. Programs that pass one
    // on rely on a try or a timeout to keep that task out. In a loop, an endless wait would hang.
    if (!caller.isPooled() && caller.tasks() == holder.stack.tasks()
        || step == CallStack.Step.AMBIGUOUS && !request.spec().has("timeoutMs")) {
      holder.guard.mayHaveAdmittedLaterTask = true;
      return Optional.empty();
    }
    return Optional.of(
        "this thread has a reentrant() guard of what may be another task; to re-enter in a loop or"
            + " a later call, use asLock(), and for a guard that you pass on, remove reentrant()");
  }

  /** Notes that a call of a {@code Lock} has not acquired it. */
  static void noteRefusal(Request request) {
    for (Entry entry :
        THREADS.getOrDefault(Thread.currentThread(), new ConcurrentLinkedDeque<>())) {
      if (entry.source == Source.LOCK && entry.guard.covers(request)) {
        CallStack call = CallStack.capture();
        entry.refused.put(call.tasks(), call);
      }
    }
  }

  /** Every task of its thread can unlock a {@code Lock}, so it counts in all but a refused one. */
  static boolean isHeld(Request request) {
    return has(
        request,
        entry ->
            entry.source == Source.LOCK
                ? !entry.hasRefused()
                : !entry.isForeign(CallStack.capture()));
  }

  private static boolean has(Request request, Predicate<Entry> condition) {
    return first(entry -> entry.guard.covers(request) && condition.test(entry)).isPresent();
  }

  /** Finds an entry of any task on this thread. */
  static Optional<Entry> first(Predicate<Entry> condition) {
    Deque<Entry> entries = THREADS.get(Thread.currentThread());
    return entries == null ? Optional.empty() : entries.stream().filter(condition).findFirst();
  }

  static Entry add(Guard guard, Source source) {
    CallStack stack = source == Source.BLOCK || !guard.guardsData() ? null : CallStack.capture();
    Entry entry =
        new Entry(Thread.currentThread(), guard, source, Block.depth(), stack, new HashMap<>());
    THREADS.compute(
        entry.thread,
        (thread, old) -> {
          Deque<Entry> entries = old == null ? new ConcurrentLinkedDeque<>() : old;
          entries.addFirst(entry);
          return entries;
        });
    return entry;
  }

  static void remove(Entry entry) {
    THREADS.computeIfPresent(
        entry.thread,
        (thread, entries) -> {
          entries.remove(entry);
          return entries.isEmpty() ? null : entries;
        });
  }

  static void abandonDead() {
    THREADS.forEach(
        (thread, entries) -> {
          if (!thread.isAlive()) {
            entries.forEach(entry -> entry.guard.abandon(thread));
            THREADS.remove(thread);
          }
        });
  }
}
