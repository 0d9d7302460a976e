package leasehold;

import java.lang.System.Logger.Level;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.atomic.AtomicBoolean;
import org.jspecify.annotations.Nullable;

/**
 * A held lock, which any thread may close. It is renewed until then, even if nothing refers to it.
 */
public final class Guard extends Lease implements AutoCloseable {
  /**
   * Whether the lock was re-entered by a caller that may have been a later, unrelated task on the
   * same thread.
   */
  volatile boolean mayHaveAdmittedLaterTask;

  /** Whether the application has received this guard. Until then, a failure discards it. */
  volatile boolean isDelivered;

  final Request request;

  /** The number by which the native library recognizes a re-entry. */
  final long owner;

  final WorkEnd work;
  final Keepers keepers;
  private final Json held;
  private final AtomicBoolean isClosed = new AtomicBoolean();
  private final Thread acquirer = Thread.currentThread();
  private volatile ThreadHolds.@Nullable Entry binding;
  private volatile boolean closesWithTransaction;

  /** Whether a block or a future, and not the acquiring thread, decides when to close it. */
  private volatile boolean isPassedOn;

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
    if (isClosed.get()) {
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
    if (!beginClose()) {
      return null;
    }
    if (acquirer != Thread.currentThread()) {
      checks().closedElsewhere(this);
    }
    Json message = work.release(this, hasFailed);
    return keepers.endBlock(active) ? message.with("keepHandle", true) : message;
  }

  /** Notes that the work under this guard has failed, possibly by the loss of an inner lock. */
  void failed(Throwable error) {
    Throwable cause = error instanceof CompletionException ? error.getCause() : error;
    work.exceptionType = (cause == null ? error : cause).getClass().getName();
    if (cause instanceof LostException loss) {
      hold.widen(loss);
    }
  }

  /** Notes that a block or a future has this guard. */
  Guard passOn() {
    isPassedOn = true;
    return this;
  }

  /**
   * Whether work or a transaction may continue under this lock after the caller closes its client.
   */
  boolean isNeeded() {
    return !isOnlyCallers() || keepers.mayKeep();
  }

  /** Whether it is an open guard of no block, and of no other running thread. */
  boolean isOnlyCallers() {
    return isDelivered
        && !isPassedOn
        && !isClosed.get()
        && (acquirer == Thread.currentThread() || !acquirer.isAlive());
  }

  void closeWithTransaction() {
    closesWithTransaction = true;
  }

  void onTransactionEnd() {
    if (closesWithTransaction) {
      close();
    }
  }

  Checks checks() {
    return request.client().checks;
  }

  Guard deliver() {
    isDelivered = true;
    return this;
  }

  /** Undoes an acquisition that no caller has received. No minimum hold remains. */
  void discard() {
    Calls.drop(handle);
    keepers.unpinAll(null);
    beginClose();
    ThreadHolds.first(entry -> entry.guard() == this).ifPresent(ThreadHolds::remove);
  }

  void abandon(Thread dead) {
    String message =
        "the thread `"
            + dead.getName()
            + "` has ended while it held "
            + names()
            + ", which will now expire; unlock in a finally block";
    isClosed.set(true);
    Calls.run(Json.of("op", "abandon", "hold", handle));
    if (keepers.unpinAll(new LostException(message))) {
      Events.LOG.log(Level.WARNING, message);
    }
  }

  private boolean beginClose() {
    unbind();
    return !isClosed.getAndSet(true);
  }

  /** Registers this guard as held by the calling thread. */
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

  boolean isShared() {
    return request.kind().equals("read");
  }

  boolean isOn(Client client) {
    return request.client() == client;
  }

  /**
   * Whether this guard holds one of the request's names, even if the request is from another
   * client.
   */
  boolean overlaps(Request other) {
    return other.names().stream().anyMatch(this::has);
  }

  /**
   * Whether this guard holds all locks of the request, through the same client and in a sufficient
   * mode.
   */
  boolean covers(Request other) {
    return isOn(other.client())
        && other.names().stream().allMatch(this::has)
        && (!isShared() || other.kind().equals("read"));
  }

  /** Whether this guard was acquired by the same request, apart from options. */
  boolean isFrom(Request other) {
    return covers(other)
        && request.kind().equals(other.kind())
        && names().size() == other.names().size();
  }

  boolean has(String name) {
    return names().contains(name)
        || request.kind().equals("pool") && request.names().contains(name);
  }
}
