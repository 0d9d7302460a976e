package leasehold;

import java.lang.System.Logger.Level;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/**
 * A held lock, which any thread may close. It is renewed until then, even if nothing refers to it.
 */
public final class Guard extends Lease implements AutoCloseable {
  final Request request;

  /** The number by which the native library recognizes a re-entry. */
  final long owner;

  final Custody custody = new Custody(this);
  final WorkEnd work;
  final Keepers keepers;
  private final Json held;

  /** {@code around} has the writing transactions in which the lock was taken. */
  Guard(Request request, Json held, long owner, Hold hold, List<Transaction> around) {
    super(held, hold);
    this.request = request;
    this.held = held;
    this.owner = owner;
    work = new WorkEnd(request);
    keepers = new Keepers(this, around);
    open();
  }

  /**
   * Returns the guard of this thread's innermost {@code call}, {@code run}, {@code @Locked} method
   * or {@link Lockable#asLock lock}.
   *
   * @throws IllegalStateException if there is none
   */
  public static Guard current() {
    return ThreadHolds.first(
            entry ->
                entry.source() == ThreadHolds.Source.BLOCK
                    || entry.source() == ThreadHolds.Source.LOCK)
        .map(ThreadHolds.Entry::guard)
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
   * Notes that this run of a {@link Job} gives up, so that it does not count as a success. Only the
   * job's own {@link Job#finishesOnStop()} overrides that.
   */
  public void markStopped() {
    work.isStopped = true;
  }

  /**
   * Tells this run of a {@link Job} that its framework is shutting down. Like an interrupt, that
   * fails the run unless it {@linkplain Job#finishesOnStop(boolean) finishes on a stop}.
   */
  public void markStopRequested() {
    work.isStopRequested = true;
  }

  /**
   * Releases the lock and waits for the engine, even if the thread is interrupted. A release that
   * the engine does not confirm is logged, and retried in the background. A second call does
   * nothing. Inside a transaction, the release may {@linkplain Options#endsWithBlock follow its
   * end}.
   *
   * @throws LostException if the hold had already ended
   */
  @Override
  public void close() {
    release(false);
  }

  /** Like {@link #close}, without blocking. Cancelling the future does not stop the release. */
  public CompletableFuture<@Nullable Void> closeAsync() {
    return releaseAsync(false, ThreadTransactions.active());
  }

  void release(boolean hasFailed) {
    if (custody.isClosed.get()) {
      return;
    }
    Json message = endBlock(hasFailed, ThreadTransactions.active());
    if (message == null) {
      return;
    }
    RuntimeException failure = null;
    try {
      Calls.run(message);
    } catch (RuntimeException e) {
      failure = e;
    }
    if (keepers.released(failure) != null) {
      throw failure;
    }
  }

  CompletableFuture<@Nullable Void> releaseAsync(boolean hasFailed, List<Transaction> active) {
    var result = new CompletableFuture<@Nullable Void>();
    Json message = endBlock(hasFailed, active);
    if (message == null) {
      result.complete(null);
    } else {
      Calls.start(message)
          .whenComplete((none, error) -> Block.complete(result, null, keepers.released(error)));
    }
    return result;
  }

  /** Returns the message for the release, or null if the guard was closed before. */
  private @Nullable Json endBlock(boolean hasFailed, List<Transaction> active) {
    if (!custody.beginClose()) {
      return null;
    }
    if (custody.acquirer != Thread.currentThread()) {
      request.client().checks.closedElsewhere(this);
    }
    Json message = work.release(this, hasFailed);
    return keepers.endBlock(active) ? message.with("keepHandle", true) : message;
  }

  /** Undoes an acquisition that no caller has received. No minimum hold remains. */
  void discard() {
    Calls.drop(handle);
    keepers.unpinAll(null);
    custody.beginClose();
    ThreadHolds.first(entry -> entry.guard() == this).ifPresent(ThreadHolds::remove);
  }

  void abandon(Thread dead) {
    String message =
        "the thread `"
            + dead.getName()
            + "` has ended while it held "
            + names()
            + ", which will now expire; unlock in a finally block";
    custody.isClosed.set(true);
    Calls.run(Json.of("op", "abandon", "hold", handle));
    if (keepers.unpinAll(new LostException(message))) {
      Events.LOG.log(Level.WARNING, message);
    }
  }
}
