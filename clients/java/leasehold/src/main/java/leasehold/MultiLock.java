package leasehold;

/**
 * Mutexes that are held together or not at all. Callers that list them in different orders cannot
 * deadlock.
 */
public final class MultiLock extends Lockable<MultiLock> {
  MultiLock(Request request) {
    super(request, MultiLock::new);
  }
}
