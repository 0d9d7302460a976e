package leasehold;

/**
 * The hold ended before the work under it did, so the work may have overlapped with another
 * holder's.
 */
public final class LostException extends LeaseholdException {
  private static final long serialVersionUID = 1;

  private final boolean committed;

  LostException(String message, boolean committed) {
    this(message, committed, Outcome.NOT_APPLIED);
  }

  LostException(String message, boolean committed, Outcome outcome) {
    super(Kind.LOST, message, outcome);
    this.committed = committed;
  }

  /**
   * Returns whether the work's last transaction, of a fence or of Spring, has committed under the
   * lock. If so, do not repeat that work. It is false if that transaction was rolled back, even
   * after an earlier one committed.
   */
  public boolean committed() {
    return committed;
  }
}
