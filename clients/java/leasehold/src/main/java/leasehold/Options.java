package leasehold;

import java.time.Duration;
import java.util.function.Function;

/**
 * The options of every kind of lock. A lock's handle is immutable and cheap: each option returns a
 * copy.
 *
 * @param <S> the kind of lock
 */
public abstract sealed class Options<S> permits Lockable, RwLock, Job {
  final Request request;
  private final Function<Request, S> copy;

  Options(Request request, Function<Request, S> copy) {
    this.request = request;
    this.copy = copy;
  }

  S with(String option, Object value) {
    return copy.apply(request.with(option, value).validated());
  }

  /**
   * Returns a copy whose hold lasts this long after each renewal, which is about how long a crashed
   * holder blocks others.
   */
  public S ttl(Duration ttl) {
    return with("ttlMs", Arguments.required("the TTL", ttl));
  }

  /** Returns a copy that stays taken this long, even if it is released or the JVM dies earlier. */
  public S atLeast(Duration time) {
    return with("atLeastMs", Arguments.required("the minimum hold", time));
  }

  /**
   * Returns a copy whose hold ends this long after it began, unless it is {@linkplain Lease#extend
   * extended}. Without that, hung work keeps the lock forever.
   */
  public S atMost(Duration time) {
    return with("atMostMs", Arguments.required("the maximum hold", time));
  }

  /** Returns a copy with text of at most 1,024 bytes, which {@link Client#inspect} shows. */
  public S payload(String payload) {
    return with("payload", Arguments.text("the payload", payload));
  }

  /**
   * Returns a copy that declares that the protected storage checks the fencing token. A route in
   * the configuration file can require this declaration for its locks.
   */
  public S fenced() {
    return with("fenced", true);
  }

  /**
   * Returns a copy that stays held until the caller's transaction ends, even if it is closed or
   * unlocked earlier. Unlike a lock that a transaction {@linkplain #endsWithBlock keeps by
   * default}, it may be of any kind, and is never given up to a waiting caller. A lost lock fails
   * the commit, and a job succeeds only if the transaction commits. The result of {@code acquire()}
   * need not be closed. Mutexes and reader/writer locks become reentrant.
   *
   * <p>Take the lock before the transaction's first read. Without a Spring transaction, taking it
   * throws {@link IllegalStateException}.
   */
  public S untilCommit() {
    boolean canReenter = request.guardsData() && !request.kind().equals("job");
    return copy.apply(
        new Request(
            request.client(),
            request.spec().with("reentrant", canReenter ? true : null),
            Request.End.WITH_TRANSACTION));
  }

  /**
   * Returns a copy that is released when its block ends or its guard is closed, even inside a
   * transaction. Use it only for a lock that does not protect that transaction's data.
   *
   * <p>By default, an exclusive lock is kept until a fence's transaction, or a Spring transaction
   * that is not read-only, has ended. If another caller is waiting one TTL after the block, or
   * later, the lock is given up and the commit throws {@link LostException}.
   */
  public S endsWithBlock() {
    return copy.apply(new Request(request.client(), request.spec(), Request.End.WITH_BLOCK));
  }

  @Override
  public String toString() {
    return getClass().getSimpleName() + request.names();
  }
}
