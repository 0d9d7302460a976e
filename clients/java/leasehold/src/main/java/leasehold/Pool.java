package leasehold;

import java.time.Duration;
import java.util.Optional;

/**
 * A set of mutexes, of which a caller acquires any one that is free. {@link Guard#member} says
 * which.
 */
public final class Pool extends Reservable<Pool> {
  Pool(Request request) {
    super(request, Pool::new);
  }

  /** Reserves a free member; see {@link Mutex#reserve(Duration)}. */
  public Optional<Reservation> reserve(Duration time) {
    return new Reservations(request).reserve(time).optional(Pool::reservation);
  }

  /** Waits for a member and reserves it; see {@link Mutex#reserve(Duration, Duration)}. */
  public Optional<Reservation> reserve(Duration time, Duration timeout)
      throws InterruptedException {
    return new Reservations(request).reserve(time, timeout).optional(Pool::reservation);
  }

  /** Reserves a free member for an owner id; see {@link Mutex#reserve(String, Duration)}. */
  public Optional<Reservation> reserve(String ownerId, Duration time) {
    return Reservations.of(request, ownerId).reserve(time).optional(Pool::reservation);
  }

  /** Waits for a member; see {@link Mutex#reserve(String, Duration, Duration)}. */
  public Optional<Reservation> reserve(String ownerId, Duration time, Duration timeout)
      throws InterruptedException {
    return Reservations.of(request, ownerId).reserve(time, timeout).optional(Pool::reservation);
  }

  private static Reservation reservation(Json made) {
    return new Reservation(made.get("member").text(), made.get("token").integer());
  }

  /**
   * A reserved member. Use its owner id on the pool, or its token on the mutex {@code POOL/MEMBER}.
   *
   * @param member the member
   * @param token its fencing token
   */
  public record Reservation(String member, long token) {}
}
