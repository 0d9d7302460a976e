package leasehold;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.RejectedExecutionException;

/**
 * An event that a thread waits for. Unlike a {@code CompletableFuture}, it runs no other task of a
 * {@link ForkJoinPool} during the wait. The pool may start a spare thread instead.
 */
final class Signal implements ForkJoinPool.ManagedBlocker {
  private final CountDownLatch latch = new CountDownLatch(1);

  Signal(CompletableFuture<?> event) {
    event.whenComplete((value, error) -> latch.countDown());
  }

  void await() throws InterruptedException {
    try {
      ForkJoinPool.managedBlock(this);
    } catch (RejectedExecutionException noSpareThread) {
      block();
    }
  }

  /** Waits even if the thread is interrupted, and then sets its interrupt flag again. */
  void awaitUninterruptibly() {
    boolean isInterrupted = false;
    while (!isReleasable()) {
      try {
        // After an interrupt, wait without the pool, because a pool that is stopping interrupts
        // every managed wait.
        if (isInterrupted) {
          block();
        } else {
          await();
        }
      } catch (InterruptedException e) {
        isInterrupted = true;
      }
    }
    if (isInterrupted) {
      Thread.currentThread().interrupt();
    }
  }

  @Override
  public boolean block() throws InterruptedException {
    latch.await();
    return true;
  }

  @Override
  public boolean isReleasable() {
    return latch.getCount() == 0;
  }
}
