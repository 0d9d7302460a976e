package leasehold;

/** A lock with a fixed number of permits. A fence cannot check their tokens. */
public final class Semaphore extends Lockable<Semaphore> {
  Semaphore(Request request) {
    super(request, Semaphore::new);
  }

  /** Returns a copy that takes this many permits together, instead of one. */
  public Semaphore permits(int count) {
    return with("weight", count);
  }
}
