package leasehold;

/** The engine did not answer, or not in time. A retry may succeed. */
public final class UnavailableException extends LeaseholdException {
  private static final long serialVersionUID = 1;

  UnavailableException(String message, Outcome outcome) {
    super(Kind.UNAVAILABLE, message, outcome);
  }
}
