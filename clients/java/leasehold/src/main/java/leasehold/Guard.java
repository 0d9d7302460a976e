package leasehold;

import java.lang.System.Logger.Level;
import java.time.Instant;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import org.jspecify.annotations.Nullable;

/**
 * A held lock, which any thread may close. It is renewed until then, even if nothing refers to it.
 */
public final class Guard extends Lease implements AutoCloseable {
  private final Request request;
  private final long owner;
  private final Json held;
  private final AtomicBoolean isClosed = new AtomicBoolean();
  private volatile ThreadHolds.@Nullable Entry binding;

  Guard(Request request, long owner, Json held) {
    super(held);
    this.request = request;
    this.owner = owner;
    this.held = held;
  }

  /**
   * Returns the guard of this thread's innermost {@code call}, {@code run}, {@code @Locked} method
   * or {@link Lockable#asLock lock}.
   *
   * @throws IllegalStateException if there is none
   */
  public static Guard current() {
    return ThreadHolds.find(entry -> entry.source() != ThreadHolds.Source.REENTRANT_GUARD)
        .orElseThrow(
            () ->
                new IllegalStateException(
                    "this thread is not inside call(), run(), asLock() or a @Locked method; call a"
                        + " @Locked method from another bean, because a call on `this` takes no"
                        + " lock"));
  }

  /**
   * Returns the member of the {@link Pool} that is held.
   *
   * @throws IllegalStateException for another kind of lock
   */
  public String member() {
    return held.get("member")
        .optional(Json::text)
        .orElseThrow(() -> new IllegalStateException("only a pool has members; use name()"));
  }

  /** Returns the time that this run is for, if it is a {@link Job} with a schedule. */
  public Optional<Instant> scheduled() {
    return held.get("scheduledMs").optional(Json::instant);
  }

  /**
   * Releases the lock and waits for the engine, even if the thread is interrupted. A release that
   * the engine does not confirm is logged, and retried in the background. A second call does
   * nothing.
   *
   * @throws LostException if the hold had already ended
   */
  @Override
  public void close() {
    release(false);
  }

  /** Like {@link #close}, without blocking. Cancelling the future does not stop the release. */
  public CompletableFuture<@Nullable Void> closeAsync() {
    return releaseAsync(false);
  }

  void release(boolean hasFailed) {
    if (beginClose()) {
      try {
        Calls.run(releaseMessage(hasFailed));
      } catch (RuntimeException e) {
        ended(e);
        throw e;
      }
      ended(null);
    }
  }

  CompletableFuture<@Nullable Void> releaseAsync(boolean hasFailed) {
    if (!beginClose()) {
      return CompletableFuture.completedFuture(null);
    }
    var result = new CompletableFuture<@Nullable Void>();
    Calls.start(releaseMessage(hasFailed))
        .whenComplete(
            (none, error) -> {
              ended(error);
              Block.complete(result, null, error);
            });
    return result;
  }

  private Json releaseMessage(boolean hasFailed) {
    return Json.of(
        "op",
        "release",
        "hold",
        handle,
        "failed",
        hasFailed,
        "onlyLoss",
        true,
        "tokenUnread",
        !isTokenRead());
  }

  /** Releases a lock that no caller has received, without its minimum hold. */
  void discard() {
    Calls.drop(handle);
    ended(null);
  }

  void abandon(Thread dead) {
    if (beginClose()) {
      Calls.run(Json.of("op", "abandon", "hold", handle));
      String message =
          "the thread `"
              + dead.getName()
              + "` has ended while it held "
              + names()
              + ", which will now expire; unlock in a finally block";
      ended(new LostException(message, false));
      Events.LOG.log(Level.WARNING, message);
    }
  }

  private boolean beginClose() {
    unbind();
    return !isClosed.getAndSet(true);
  }

  /** Makes it belong to this thread. */
  Guard bind(ThreadHolds.Source source) {
    binding = ThreadHolds.add(this, source);
    return this;
  }

  void unbind() {
    ThreadHolds.Entry entry = binding;
    if (entry != null) {
      binding = null;
      ThreadHolds.remove(entry);
    }
  }

  long owner() {
    return owner;
  }

  boolean overlaps(Request other) {
    return request.client() == other.client() && other.names().stream().anyMatch(this::has);
  }

  /** Whether it has all locks of the request, in a sufficient mode. */
  boolean covers(Request other) {
    return request.client() == other.client()
        && other.names().stream().allMatch(this::has)
        && (!request.kind().equals("read") || other.kind().equals("read"));
  }

  /** Whether it was acquired by the same request, apart from options. */
  boolean isFrom(Request other) {
    return covers(other)
        && request.kind().equals(other.kind())
        && names().size() == other.names().size();
  }

  private boolean has(String name) {
    return names().contains(name)
        || request.kind().equals("pool") && request.names().contains(name);
  }
}
