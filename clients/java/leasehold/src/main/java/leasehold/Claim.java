package leasehold;

import java.time.Duration;
import java.util.Optional;

/** A holder or waiter of a lock. */
public final class Claim {
  private final Json row;

  Claim(Json row) {
    this.row = row;
  }

  /** Returns its id, as {@code leasehold unlock} takes it. */
  public String id() {
    return row.get(0).text();
  }

  /** Returns the label of its client. */
  public String owner() {
    return row.get(1).text();
  }

  /** Returns its {@linkplain Options#payload payload}. */
  public Optional<String> payload() {
    return row.get(2).optional(Json::text);
  }

  /** Returns how much of the lock's capacity this claim takes, such as its number of permits. */
  public int weight() {
    return (int) row.get(3).integer();
  }

  /**
   * Returns its fencing token. The result is empty for a waiter, and for a claim that another
   * locking library has made.
   */
  public Optional<Long> token() {
    return row.get(4).optional(Json::integer);
  }

  /** Returns the time since it joined the queue, if the engine knows it. */
  public Optional<Duration> age() {
    return row.get(5).optional(Json::duration);
  }

  /** Returns how long it is valid without a renewal, if the engine knows that. */
  public Optional<Duration> ttlLeft() {
    return row.get(6).optional(Json::duration);
  }

  /** Returns whether it can no longer be renewed. */
  public boolean isRevoked() {
    return row.get(7).isTrue();
  }

  /** Returns whether its renewal is overdue, on an engine that keeps a crashed client's claim. */
  public boolean looksDead() {
    return row.get(8).isTrue();
  }

  @Override
  public String toString() {
    return ("Claim{id=%s, owner=%s, payload=%s, weight=%s, token=%s, ageMs=%s, ttlLeftMs=%s,"
            + " revoked=%s, looksDead=%s}")
        .formatted(row.list(Json::value).toArray());
  }
}
