package leasehold;

/** The lock was still taken when the timeout ended. */
public final class BusyException extends LeaseholdException {
  private static final long serialVersionUID = 1;

  BusyException(String message) {
    this(message, Outcome.NOT_APPLIED);
  }

  BusyException(String message, Outcome outcome) {
    super(Kind.BUSY, message, outcome);
  }
}
