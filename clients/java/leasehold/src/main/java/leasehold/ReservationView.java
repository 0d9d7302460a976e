package leasehold;

import java.time.Instant;
import java.util.Locale;
import java.util.Optional;

/** A reservation as the engine lists it; see {@link Reservable#reservations}. */
public final class ReservationView {
  private final Json fields;

  ReservationView(Json fields) {
    this.fields = fields;
  }

  /** What a reservation is doing. */
  public enum State {
    /** No work runs under it. */
    IDLE,
    /** Work runs under it. */
    IN_USE,
    /** It has been ended, and keeps the lock until its work has stopped. */
    ENDING
  }

  /** Returns the lock's name, which is {@code POOL/MEMBER} for a pool. */
  public String name() {
    return fields.get("name").text();
  }

  /** Returns its fencing token. */
  public long token() {
    return fields.get("token").integer();
  }

  /** Returns what it is doing. */
  public State state() {
    return State.valueOf(fields.get("state").text().replace('-', '_').toUpperCase(Locale.ROOT));
  }

  /** Returns when it expires, by this host's clock. Work under it can move that time. */
  public Instant until() {
    return fields.get("untilMs").instant();
  }

  /** Returns the label of the client that has made it. */
  public String owner() {
    return fields.get("owner").text();
  }

  /** Returns its owner id, if it has one. */
  public Optional<String> ownerId() {
    return fields.get("ownerId").optional(Json::text);
  }

  /** Returns its {@linkplain Options#payload payload}. */
  public Optional<String> payload() {
    return fields.get("payload").optional(Json::text);
  }

  /** Returns the label of the client that works under it. */
  public Optional<String> worker() {
    return fields.get("worker").optional(Json::text);
  }

  @Override
  public String toString() {
    return "ReservationView" + fields.value();
  }
}
