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
 * The guards that belong to each thread, latest first. A thread is in the map only while it has a
 * guard.
 *
 * <p>The native library detects re-entry and deadlock by comparing owner numbers, which this class
 * issues. A thread gets a new number for each lock, so that a hold can outlive the {@code call}
 * that took it without the thread's next task re-entering it.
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
   * One guard of a thread. {@code stack} is the call stack at the acquisition. It is null for a
   * semaphore or a pool, and for a {@code Block}, whose frames are still on the stack of any caller
   * inside it. {@code refused} has the stack of the latest {@code Lock} call that failed to
   * acquire, for each number of nested tasks.
   */
  record Entry(
      Thread thread,
      Guard guard,
      Source source,
      int depth,
      @Nullable CallStack stack,
      Map<Long, CallStack> refused) {
    /**
     * Whether the caller is another task, which the thread runs in the middle of the holder's task.
     */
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

    /**
     * Whether this entry is certain to be removed before the thread finishes the task that took the
     * lock.
     */
    boolean isScoped() {
      return source == Source.BLOCK || source == Source.TRANSACTION;
    }

    boolean isOn(Client client) {
      return guard.request.client() == client;
    }

    /** Whether it holds one of the request's names, even if the request is from another client. */
    boolean overlaps(Request other) {
      return other.names().stream().anyMatch(this::holds);
    }

    /** Whether it holds all of the request's locks, on the same client and in a sufficient mode. */
    boolean covers(Request other) {
      return isOn(other.client())
          && other.names().stream().allMatch(this::holds)
          && (!guard.request.isShared() || other.isShared());
    }

    /** Whether it was acquired by the same request, apart from options. */
    boolean isFrom(Request other) {
      return covers(other)
          && guard.request.kind().equals(other.kind())
          && guard.names().size() == other.names().size();
    }

    private boolean holds(String name) {
      return guard.names().contains(name)
          || guard.request.kind().equals("pool") && guard.request.names().contains(name);
    }
  }

  static long newOwner() {
    return OWNERS.incrementAndGet();
  }

  /**
   * Finds this thread's hold on one of the request's locks, preferring one that the request could
   * re-enter.
   */
  static Optional<Entry> holder(Request request) {
    return first(entry -> entry.covers(request))
        .or(() -> first(entry -> entry.isOn(request.client()) && entry.overlaps(request)))
        .or(() -> first(entry -> entry.overlaps(request)));
  }

  /**
   * Returns why the caller may not re-enter the lock that its thread holds, with the remedy. The
   * result is empty if the caller may re-enter.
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
    // The caller may be the holder in a loop, or the pool's next task after the guard was passed to
    // another thread; their stacks look alike. On a pool's thread, a try or a wait with a timeout
    // does not re-enter, because programs that pass a guard on rely on that to keep the next task
    // out. A wait without a timeout does, because in a loop it would otherwise hang.
    if (!caller.isPooled() && caller.tasks() == holder.stack.tasks()
        || step == CallStack.Step.AMBIGUOUS && !request.spec().has("timeoutMs")) {
      holder.guard.custody.mayHaveAdmittedLaterTask = true;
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
      if (entry.source == Source.LOCK && entry.covers(request)) {
        CallStack call = CallStack.capture();
        entry.refused.put(call.tasks(), call);
      }
    }
  }

  /**
   * Whether the caller holds the request's locks. Any task on the holder's thread can unlock a
   * {@code Lock}, so a {@code Lock} counts as held in all of them, except in a task that has tried
   * and failed to acquire it.
   */
  static boolean isHeld(Request request) {
    return has(
        request,
        entry ->
            entry.source == Source.LOCK
                ? !entry.hasRefused()
                : !entry.isForeign(CallStack.capture()));
  }

  private static boolean has(Request request, Predicate<Entry> condition) {
    return first(entry -> entry.covers(request) && condition.test(entry)).isPresent();
  }

  /** Finds this thread's latest entry that meets the condition, whichever task it belongs to. */
  static Optional<Entry> first(Predicate<Entry> condition) {
    Deque<Entry> entries = THREADS.get(Thread.currentThread());
    return entries == null ? Optional.empty() : entries.stream().filter(condition).findFirst();
  }

  static Entry add(Guard guard, Source source) {
    CallStack stack =
        source == Source.BLOCK || !guard.request.guardsData() ? null : CallStack.capture();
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
