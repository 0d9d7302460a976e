package leasehold;

/** A lock with one holder at a time; see {@link Client#mutex}. */
public final class Mutex extends Lockable<Mutex> {
  Mutex(Request request) {
    super(request, Mutex::new);
  }
}
