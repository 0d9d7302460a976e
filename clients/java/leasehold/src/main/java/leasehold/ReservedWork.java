package leasehold;

/**
 * The ways to take a guard under a reservation; see {@link Reservable#workUnder}.
 *
 * <p>The guard has the reservation's token, and keeps it from expiring. Closing the guard does not
 * end the reservation, but ending the reservation makes the guard lost. Guards under one
 * reservation exclude each other, so a timeout is the wait for the previous one. Taking a guard
 * throws {@link LostException} if the reservation has expired or was ended. A minimum hold and a
 * payload have no effect.
 */
public final class ReservedWork extends Lockable<ReservedWork> {
  ReservedWork(Request request) {
    super(request, ReservedWork::new);
  }
}
