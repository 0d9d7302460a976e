package leasehold;

import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReadWriteLock;

/** A lock for many readers or one writer. A reader queues behind a waiting writer. */
public final class RwLock extends Options<RwLock> {
  RwLock(Request request) {
    super(request, RwLock::new);
  }

  /** Returns the handle for shared access. */
  public Access read() {
    return new Access(request.with("kind", "read"));
  }

  /** Returns the handle for exclusive access. */
  public Access write() {
    return new Access(request.with("kind", "write"));
  }

  /**
   * Returns the read and write locks as {@linkplain Lockable#asLock views} that implement {@code
   * Lock}. A reader cannot become a writer. A writer may also lock for reading, and then excludes
   * others until it has unlocked both.
   */
  public ReadWriteLock asReadWriteLock() {
    return new Views(read().asLock(), write().asLock());
  }

  /** Shared or exclusive access to a reader/writer lock. */
  public static final class Access extends Lockable<Access> {
    private Access(Request request) {
      super(request, Access::new);
    }
  }

  private record Views(Lock readLock, Lock writeLock) implements ReadWriteLock {}
}
