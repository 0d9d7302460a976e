package leasehold;

import java.time.Duration;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;

/** The result of {@link Lockable#asLock}. It has no state of its own. */
record LockView(Request request) implements Lock {
  @Override
  public void lock() {
    request.acquireUninterruptibly().guard().bind(ThreadHolds.Source.LOCK);
  }

  @Override
  public void lockInterruptibly() throws InterruptedException {
    request.acquire().guard().bind(ThreadHolds.Source.LOCK);
  }

  @Override
  public boolean tryLock() {
    return keep(request.timeout(Duration.ZERO).acquireUninterruptibly());
  }

  @Override
  public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
    long nanos = Arguments.required("the unit", unit).toNanos(Math.max(time, 0));
    return keep(request.timeout(Duration.ofNanos(nanos)).acquire());
  }

  private static boolean keep(Request.Reply reply) {
    reply.optional().ifPresent(guard -> guard.bind(ThreadHolds.Source.LOCK));
    return reply.isHeld();
  }

  @Override
  public void unlock() {
    ThreadHolds.first(
            entry -> entry.source() == ThreadHolds.Source.LOCK && entry.guard().isFrom(request))
        .orElseThrow(
            () ->
                new IllegalMonitorStateException(
                    "this thread has not locked "
                        + request.names()
                        + "; to release in another thread, use acquire() and pass its guard"))
        .guard()
        .close();
  }

  @Override
  public Condition newCondition() {
    throw new UnsupportedOperationException(
        "a distributed lock has no conditions; unlock, wait, and lock again");
  }

  @Override
  public String toString() {
    return "Lock" + request.names();
  }
}
