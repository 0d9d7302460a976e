package leasehold;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.function.Function;

/**
 * The calls for the reservations of a mutex, a semaphore or a pool. An owner id is text of 1 to 200
 * bytes that the application has passed to {@code reserve}, and any process may use it.
 *
 * @param <S> the kind of lock
 */
public abstract sealed class Reservable<S> extends Lockable<S> permits Mutex, Semaphore, Pool {
  Reservable(Request request, Function<Request, S> copy) {
    super(request, copy);
  }

  /**
   * Makes the reservation of this owner id last at least this long from now, and returns about how
   * long it lasts. It never shortens a reservation.
   *
   * @throws LostException if the reservation has expired or was ended
   */
  public Duration extendReservation(String ownerId, Duration time) {
    return Reservations.of(request, ownerId).extend(time);
  }

  /**
   * Ends the reservation of this owner id, and returns whether it was found. A guard that works
   * under it is lost, and keeps the lock taken until it is closed. The call waits for that, unless
   * the guard belongs to this JVM.
   */
  public boolean endReservation(String ownerId) {
    return Reservations.of(request, ownerId).end();
  }

  /** Returns the handle with which to take a guard under the reservation of this owner id. */
  public ReservedWork workUnder(String ownerId) {
    return Reservations.of(request, ownerId).work();
  }

  /** Reads the reservation of this owner id. The answer may be out of date when it arrives. */
  public Optional<ReservationView> reservation(String ownerId) {
    return Reservations.of(request, ownerId).read().stream().findFirst();
  }

  /** Reads all reservations of this lock, or of this pool's members. */
  public List<ReservationView> reservations() {
    return new Reservations(request).read();
  }
}
