package leasehold;

import java.time.Duration;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;

/** The result of {@link Lockable#asLock}. It has no state of its own. */
record LockView(Request request) implements Lock {
  @Override
  public void lock() {
    take(request, Request::acquireUninterruptibly);
  }

  @Override
  public void lockInterruptibly() throws InterruptedException {
    take(request, Request::acquire);
  }

  @Override
  public boolean tryLock() {
    return take(request.timeout(Duration.ZERO), Request::acquireUninterruptibly);
  }

  @Override
  public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
    long nanos = Arguments.required("the unit", unit).toNanos(Math.max(time, 0));
    return take(request.timeout(Duration.ofNanos(nanos)), Request::acquire);
  }

  private static <E extends Exception> boolean take(
      Request request, Work<Request, Request.Reply, E> acquire) throws E {
    boolean isHeld = false;
    try (Request.Reply reply = acquire.apply(request)) {
      // A call without a timeout cannot return false, so if it did not get the lock, guard() throws
      // BusyException.
      if (reply.isHeld() || !request.spec().has("timeoutMs")) {
        Custody custody = reply.guard().custody;
        custody.bind(ThreadHolds.Source.LOCK);
        custody.deliver();
        isHeld = true;
      }
      return isHeld;
    } finally {
      if (!isHeld) {
        ThreadHolds.noteRefusal(request);
      }
    }
  }

  @Override
  public void unlock() {
    ThreadHolds.first(entry -> entry.source() == ThreadHolds.Source.LOCK && entry.isFrom(request))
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
