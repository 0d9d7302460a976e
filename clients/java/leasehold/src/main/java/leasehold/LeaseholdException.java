package leasehold;

import java.util.Locale;

/**
 * A failure of a lock, an engine or a fence. The kinds that callers usually handle have subclasses.
 */
public class LeaseholdException extends RuntimeException {
  private static final long serialVersionUID = 1;

  private final Kind kind;
  private final Outcome outcome;

  LeaseholdException(Kind kind, String message, Outcome outcome) {
    super(message);
    this.kind = kind;
    this.outcome = outcome;
  }

  /** Returns what went wrong. */
  public Kind kind() {
    return kind;
  }

  /** Returns whether the failed request took effect at the engine. */
  public Outcome outcome() {
    return outcome;
  }

  static RuntimeException from(Json failure) {
    String message = failure.get("message").text();
    Outcome outcome =
        Outcome.valueOf(failure.get("outcome").text().toUpperCase(Locale.ROOT).replace('-', '_'));
    return switch (failure.get("kind").text()) {
      case "InvalidInput" -> new IllegalArgumentException(message);
      case "Closed", "Deadlock" -> new IllegalStateException(message);
      case "Busy" -> new BusyException(message, outcome);
      case "Lost" -> new LostException(message, outcome);
      case "Stale" ->
          new StaleException(
              message, failure.get("token").integer(), failure.get("seen").integer());
      case "Unavailable" -> new UnavailableException(message, outcome);
      case "Unsupported" -> new LeaseholdException(Kind.UNSUPPORTED, message, outcome);
      case "Refused" -> new LeaseholdException(Kind.REFUSED, message, outcome);
      case "QueueFull" -> new LeaseholdException(Kind.QUEUE_FULL, message, outcome);
      case "Denied" -> new LeaseholdException(Kind.DENIED, message, outcome);
      case "Corrupt" -> new LeaseholdException(Kind.CORRUPT, message, outcome);
      default -> new LeaseholdException(Kind.UNEXPECTED, message, outcome);
    };
  }

  /** What went wrong. Later releases may add kinds. */
  public enum Kind {
    /** See {@link BusyException}. */
    BUSY,
    /** See {@link LostException}. */
    LOST,
    /** See {@link StaleException}. */
    STALE,
    /** See {@link UnavailableException}. */
    UNAVAILABLE,
    /** The engine or the platform lacks a feature or a required guarantee. */
    UNSUPPORTED,
    /** The claim was refused, for example because its name is in use as another kind of lock. */
    REFUSED,
    /** The lock has too many waiters. A later retry may succeed. */
    QUEUE_FULL,
    /** The server rejected this user or operation. */
    DENIED,
    /** The stored data is damaged or belongs to another program. It was not changed. */
    CORRUPT,
    /** A bug, or an unforeseen situation. */
    UNEXPECTED
  }

  /** Whether a failed request took effect. */
  public enum Outcome {
    /** The request did not take effect. */
    NOT_APPLIED,
    /** The request took effect. */
    APPLIED,
    /** The request may have taken effect. */
    UNKNOWN
  }
}
