package leasehold;

/**
 * A fence has refused the token, because it has seen a later holder's. Lock again, and read again.
 */
public final class StaleException extends LeaseholdException {
  private static final long serialVersionUID = 1;

  private final long token;
  private final long seen;

  StaleException(String message, long token, long seen) {
    super(Kind.STALE, message, Outcome.NOT_APPLIED);
    this.token = token;
    this.seen = seen;
  }

  /** Returns the token that was refused. */
  public long token() {
    return token;
  }

  /** Returns the storage's mark, which the token had to reach. */
  public long seen() {
    return seen;
  }
}
