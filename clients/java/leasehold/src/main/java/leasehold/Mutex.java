package leasehold;

import java.time.Duration;
import java.util.OptionalLong;

/** A lock with one holder at a time; see {@link Client#mutex}. */
public final class Mutex extends Lockable<Mutex> {
  Mutex(Request request) {
    super(request, Mutex::new);
  }

  /**
   * Takes the lock for this long without a guard, and returns its fencing token, or an empty result
   * if the lock is busy. A reservation is not renewed, and it outlasts this JVM and any
   * transaction. The engine must support minimum holds ({@code Options.atLeast}).
   */
  public OptionalLong reserve(Duration time) {
    Arguments.required("the reservation", time);
    return request
        .client()
        .query("what", "reserve", "lock", request.spec(), "durationMs", time)
        .optional(token -> OptionalLong.of(token.integer()))
        .orElse(OptionalLong.empty());
  }

  /**
   * Ends the reservation with this token, from any process, and returns whether it was found. It
   * ends no other hold, so a late or repeated call is harmless.
   */
  public boolean endReservation(long token) {
    return request
        .client()
        .query("what", "endReservation", "name", request.names().get(0), "token", token)
        .isTrue();
  }
}
