package leasehold;

/**
 * A set of mutexes, of which a caller acquires any one that is free. {@link Guard#member} says
 * which.
 */
public final class Pool extends Lockable<Pool> {
  Pool(Request request) {
    super(request, Pool::new);
  }
}
