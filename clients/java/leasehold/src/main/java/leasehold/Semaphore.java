package leasehold;

import java.time.Duration;
import java.util.OptionalLong;

/** A lock with a fixed number of permits. A fence cannot check their tokens. */
public final class Semaphore extends Lockable<Semaphore> {
  Semaphore(Request request) {
    super(request, Semaphore::new);
  }

  /** Returns a copy that takes this many permits together, instead of one. */
  public Semaphore permits(int count) {
    return with("weight", count);
  }

  /** Reserves the permits under one token; see {@link Mutex#reserve(Duration)}. */
  public OptionalLong reserve(Duration time) {
    return Reservations.token(new Reservations(request).reserve(time));
  }

  /** Waits for the permits and reserves them; see {@link Mutex#reserve(Duration, Duration)}. */
  public OptionalLong reserve(Duration time, Duration timeout) throws InterruptedException {
    return Reservations.token(new Reservations(request).reserve(time, timeout));
  }

  /** See {@link Mutex#extendReservation}. */
  public Duration extendReservation(long token, Duration time) {
    return new Reservations(request).extend(token, time);
  }

  /** See {@link Mutex#endReservation}. */
  public boolean endReservation(long token) {
    return new Reservations(request).end(token);
  }
}
