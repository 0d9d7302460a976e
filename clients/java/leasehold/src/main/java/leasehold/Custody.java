package leasehold;

import java.util.concurrent.atomic.AtomicBoolean;
import org.jspecify.annotations.Nullable;

/** Tracks who has a guard and must close it: the library, a thread, a block or a future. */
final class Custody {
  /**
   * Whether the lock was re-entered by a caller that may have been a later, unrelated task on the
   * same thread.
   */
  volatile boolean mayHaveAdmittedLaterTask;

  /** Whether the application has received the guard. Until then, a failure discards it. */
  volatile boolean isDelivered;

  /** Whether a block or a future, and not the acquiring thread, decides when to close it. */
  volatile boolean isPassedOn;

  final AtomicBoolean isClosed = new AtomicBoolean();
  final Thread acquirer = Thread.currentThread();
  private final Guard guard;
  private volatile ThreadHolds.@Nullable Entry binding;

  Custody(Guard guard) {
    this.guard = guard;
  }

  Guard deliver() {
    isDelivered = true;
    return guard;
  }

  /** Whether it is an open guard of no block, and of no other running thread. */
  boolean isOnlyCallers() {
    return isDelivered
        && !isPassedOn
        && !isClosed.get()
        && (acquirer == Thread.currentThread() || !acquirer.isAlive());
  }

  /** Registers the guard as held by the calling thread. */
  Guard bind(ThreadHolds.Source source) {
    binding = ThreadHolds.add(guard, source);
    return guard;
  }

  void unbind() {
    ThreadHolds.Entry entry = binding;
    if (entry != null) {
      binding = null;
      ThreadHolds.remove(entry);
    }
  }

  /** Returns false if the guard was closed before. */
  boolean beginClose() {
    unbind();
    return !isClosed.getAndSet(true);
  }
}
