package leasehold;

/** Any free one of several mutexes. {@link Guard#member} says which. */
public final class Pool extends Lockable<Pool> {
  Pool(Request request) {
    super(request, Pool::new);
  }
}
