package leasehold;

import java.time.Duration;
import java.util.Optional;

/** A holder or waiter of a lock. */
public final class Claim {
  private final Json fields;

  Claim(Json fields) {
    this.fields = fields;
  }

  /** Returns its id, as {@code leasehold unlock} takes it. */
  public String id() {
    return fields.get("id").text();
  }

  /** Returns the label of its client. */
  public String owner() {
    return fields.get("owner").text();
  }

  /** Returns its {@linkplain Options#payload payload}. */
  public Optional<String> payload() {
    return fields.get("payload").optional(Json::text);
  }

  /** Returns how much of the lock's capacity this claim takes, such as its number of permits. */
  public int weight() {
    return (int) fields.get("weight").integer();
  }

  /**
   * Returns its fencing token. The result is empty for a waiter, and for a claim that another
   * locking library has made.
   */
  public Optional<Long> token() {
    return fields.get("token").optional(Json::integer);
  }

  /** Returns the time since it joined the queue, if the engine knows it. */
  public Optional<Duration> age() {
    return fields.get("ageMs").optional(Json::duration);
  }

  /** Returns how long it is valid without a renewal, if the engine knows that. */
  public Optional<Duration> ttlLeft() {
    return fields.get("ttlLeftMs").optional(Json::duration);
  }

  /** Returns whether it can no longer be renewed. */
  public boolean isRevoked() {
    return fields.get("revoked").isTrue();
  }

  /** Returns whether its renewal is overdue, on an engine that keeps a crashed client's claim. */
  public boolean looksDead() {
    return fields.get("looksDead").isTrue();
  }

  @Override
  public String toString() {
    return "Claim" + fields.value();
  }
}
