package leasehold;

import org.jspecify.annotations.Nullable;

/**
 * A function that may throw a checked exception.
 *
 * @param <A> its argument
 * @param <T> its result
 * @param <E> what it throws
 */
@FunctionalInterface
public interface Work<A, T extends @Nullable Object, E extends Throwable> {
  /** Does the work. */
  T apply(A argument) throws E;
}
