package leasehold;

import java.time.Duration;
import java.util.OptionalLong;

/** A lock with a fixed number of permits. A fence cannot check their tokens. */
public final class Semaphore extends Reservable<Semaphore> {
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

  /** Reserves the permits for an owner id; see {@link Mutex#reserve(String, Duration)}. */
  public OptionalLong reserve(String ownerId, Duration time) {
    return Reservations.token(Reservations.of(request, ownerId).reserve(time));
  }

  /** Waits for the permits; see {@link Mutex#reserve(String, Duration, Duration)}. */
  public OptionalLong reserve(String ownerId, Duration time, Duration timeout)
      throws InterruptedException {
    return Reservations.token(Reservations.of(request, ownerId).reserve(time, timeout));
  }

  /** See {@link Mutex#extendReservation(long, Duration)}. */
  public Duration extendReservation(long token, Duration time) {
    return Reservations.of(request, token).extend(time);
  }

  /** See {@link Mutex#endReservation(long)}. */
  public boolean endReservation(long token) {
    return Reservations.of(request, token).end();
  }

  /** Like {@link #workUnder(String)}, for the reservation with this token. */
  public ReservedWork workUnder(long token) {
    return Reservations.of(request, token).work();
  }
}
