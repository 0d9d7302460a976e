package leasehold;

/**
 * {@link Work} without a result.
 *
 * @param <A> its argument
 * @param <E> what it throws
 */
@FunctionalInterface
public interface Action<A, E extends Throwable> {
  /** Does the work. */
  void accept(A argument) throws E;
}
