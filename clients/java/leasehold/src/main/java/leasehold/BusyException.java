package leasehold;

/** The lock was still taken when the timeout ended. */
public final class BusyException extends LeaseholdException {
  private static final long serialVersionUID = 1;

  BusyException(String message) {
    super(Kind.BUSY, message, Outcome.NOT_APPLIED);
  }
}
