package leasehold;

import java.util.Deque;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Predicate;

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
    REENTRANT_GUARD
  }

  record Entry(Thread thread, Guard guard, Source source) {}

  static long newOwner() {
    return OWNERS.incrementAndGet();
  }

  /** The number under which this thread holds one of the request's locks, or else a new one. */
  static long owner(Request request) {
    return find(entry -> entry.guard.overlaps(request))
        .map(Guard::owner)
        .orElseGet(ThreadHolds::newOwner);
  }

  static Optional<Guard> find(Predicate<Entry> condition) {
    Deque<Entry> entries = THREADS.get(Thread.currentThread());
    return entries == null
        ? Optional.empty()
        : entries.stream().filter(condition).findFirst().map(Entry::guard);
  }

  static Entry add(Guard guard, Source source) {
    Entry entry = new Entry(Thread.currentThread(), guard, source);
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
          }
        });
  }
}
