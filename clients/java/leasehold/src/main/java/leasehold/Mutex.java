package leasehold;

import java.time.Duration;
import java.util.OptionalLong;

/** A lock with one holder at a time; see {@link Client#mutex}. */
public final class Mutex extends Reservable<Mutex> {
  Mutex(Request request) {
    super(request, Mutex::new);
  }

  /**
   * Takes the lock for this long without a guard, and returns its fencing token, or an empty result
   * if the lock is busy. A reservation is not renewed, and it outlasts this JVM and any
   * transaction. The engine must support minimum holds ({@code Options.atLeast}).
   */
  public OptionalLong reserve(Duration time) {
    return Reservations.token(new Reservations(request).reserve(time));
  }

  /**
   * Like {@link #reserve(Duration)}, but waits in the queue for at most {@code timeout}. The time
   * starts at the grant. An interrupt withdraws the claim, and leaves no reservation.
   */
  public OptionalLong reserve(Duration time, Duration timeout) throws InterruptedException {
    return Reservations.token(new Reservations(request).reserve(time, timeout));
  }

  /**
   * Like {@link #reserve(Duration)}, for an owner id with which any process can extend the
   * reservation, work under it and end it. If the id has a reservation already, that is extended
   * and keeps its token. After an exception the reservation may exist, so repeat the call or end
   * it.
   */
  public OptionalLong reserve(String ownerId, Duration time) {
    return Reservations.token(Reservations.of(request, ownerId).reserve(time));
  }

  /**
   * Like {@link #reserve(String, Duration)}, but waits in the queue for at most {@code timeout}. An
   * interrupt leaves the queue, but never withdraws a grant, because another call may be using it.
   */
  public OptionalLong reserve(String ownerId, Duration time, Duration timeout)
      throws InterruptedException {
    return Reservations.token(Reservations.of(request, ownerId).reserve(time, timeout));
  }

  /**
   * Makes the reservation with this token last at least this long from now, from any process, and
   * returns about how long it lasts. It never shortens a reservation.
   *
   * @throws LostException if the reservation has expired or was ended
   */
  public Duration extendReservation(long token, Duration time) {
    return Reservations.of(request, token).extend(time);
  }

  /**
   * Ends the reservation with this token, from any process, and returns whether it was found. It
   * ends no other hold, so a late or repeated call is harmless.
   */
  public boolean endReservation(long token) {
    return Reservations.of(request, token).end();
  }

  /** Like {@link #workUnder(String)}, for the reservation with this token. */
  public ReservedWork workUnder(long token) {
    return Reservations.of(request, token).work();
  }

  /**
   * Returns the text with which a {@link Fence} admits the holder of this token, such as a
   * reservation's.
   */
  public String sequencer(long token) {
    return Calls.run(Json.of("op", "sequencer", "name", request.names().get(0), "token", token))
        .text();
  }
}
