package leasehold;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.time.Instant;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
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

  private final Request request;
  private final Json held;
  private final AtomicBoolean isClosed = new AtomicBoolean();
  private volatile ThreadHolds.@Nullable Entry binding;
  private final Thread acquirer = Thread.currentThread();
  private final long acquiredNanos = System.nanoTime();
  private final Map<String, Hold> reentered;

  /** The writing transactions in which the lock was taken. */
  private final List<Transaction> around;

  private final Runnable stopWatchingEntities;
  private final AtomicBoolean isUsed = new AtomicBoolean(true);

  /**
   * The number of events that must still happen before the release: the closing of this guard, and
   * the end of each transaction that has it.
   */
  private final AtomicInteger pending = new AtomicInteger(1);

  /**
   * Whether the JVM's shutdown counts as a request to stop this job. It does not for a job that
   * begins during the shutdown, as in a shutdown hook.
   */
  private final boolean stopsAtShutdown;

  private volatile boolean closesWithTransaction;

  /** Whether a block or a future, and not the acquiring thread, decides when to close it. */
  private volatile boolean isPassedOn;

  /** The transaction that has kept this guard beyond its block. */
  private volatile @Nullable Transaction keeper;

  private volatile boolean isFailed;
  private volatile @Nullable String exceptionType;
  private volatile boolean isStopped;

  /** Whether an interrupt or a shutdown has reached the work, which may have finished anyway. */
  private volatile boolean isStopRequested;

  Guard(
      Request request,
      Json held,
      Hold hold,
      Map<String, Hold> reentered,
      List<Transaction> around) {
    super(held, hold);
    this.request = request;
    this.held = held;
    this.reentered = reentered;
    this.around = around;
    stopsAtShutdown = watchesStops() && !Client.isShuttingDown();
    stopWatchingEntities =
        isNewProtection() ? TransactionViews.current().watchEntities() : () -> {};
    holds().forEach(Hold::beginUse);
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
    isStopped = true;
  }

  /**
   * Tells this run of a {@link Job} that its framework is shutting down. Like an interrupt, that
   * fails the run unless it {@linkplain Job#finishesOnStop(boolean) finishes on a stop}.
   */
  public void markStopRequested() {
    isStopRequested = true;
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
    if (isClosed()) {
      return;
    }
    if (endWork(hasFailed, ThreadTransactions.active())) {
      releaseNow();
    } else {
      checkKept();
    }
  }

  /** Notes that the work under this guard has failed, possibly by the loss of an inner lock. */
  void failed(Throwable error) {
    Throwable cause = error instanceof CompletionException ? error.getCause() : error;
    exceptionType = (cause == null ? error : cause).getClass().getName();
    if (cause instanceof LostException loss) {
      hold.widen(loss);
    }
  }

  private void releaseNow() {
    RuntimeException failure = null;
    for (long each : handles) {
      try {
        Calls.run(releaseMessage(each));
      } catch (RuntimeException e) {
        failure = e;
      }
    }
    ended(failure);
    if (failure != null) {
      throw failure;
    }
  }

  CompletableFuture<@Nullable Void> releaseAsync(boolean hasFailed, List<Transaction> active) {
    var result = new CompletableFuture<@Nullable Void>();
    if (isClosed()) {
      result.complete(null);
    } else if (endWork(hasFailed, active)) {
      CompletableFuture.allOf(
              handles.stream()
                  .map(each -> Calls.start(releaseMessage(each)))
                  .toArray(CompletableFuture<?>[]::new))
          .whenComplete(
              (none, error) -> {
                Throwable failure = error instanceof CompletionException ? error.getCause() : error;
                ended(failure);
                Block.complete(result, null, failure);
              });
    } else {
      try {
        checkKept();
        result.complete(null);
      } catch (LostException e) {
        result.completeExceptionally(e);
      }
    }
    return result;
  }

  /** Reports a loss at the block's end, as a release would. */
  private void checkKept() {
    Transaction transaction = keeper;
    if (transaction != null && !isValid()) {
      transaction.check(this);
    }
  }

  @Override
  void ended(@Nullable Throwable error) {
    endUse();
    stopWatchingEntities.run();
    super.ended(error);
  }

  /**
   * Notes how the work has ended, and returns whether to release now. {@code active} has the
   * transactions of the closing thread, which may have written under the lock.
   */
  private boolean endWork(boolean hasFailed, List<Transaction> active) {
    if (!beginClose()) {
      return false;
    }
    if (hasFailed) {
      isFailed = true;
    }
    if (Thread.currentThread().isInterrupted() || stopsAtShutdown && Client.isShuttingDown()) {
      markStopRequested();
    }
    if (acquirer != Thread.currentThread()) {
      checks().closedElsewhere(this);
    }
    if (request.end() == Request.End.WITH_WRITES && isExclusive()) {
      around.forEach(this::offerTo);
      active.forEach(this::offerTo);
    }
    if (!isUntilCommit()) {
      endUse();
    }
    return pending.decrementAndGet() == 0;
  }

  private void offerTo(Transaction transaction) {
    if (transaction.keep(this)) {
      keeper = transaction;
    }
  }

  private void endUse() {
    if (isUsed.getAndSet(false)) {
      holds().forEach(Hold::endUse);
    }
  }

  /**
   * Returns the job's option {@code finishesOnStop}, or else the client's; null if neither is set.
   */
  private @Nullable Boolean finishesOnStop() {
    return request
        .spec()
        .get("job")
        .get("finishesOnStop")
        .optional(Json::isTrue)
        .orElse(request.client().finishesOnStop);
  }

  boolean watchesStops() {
    return isJob() && !Boolean.TRUE.equals(finishesOnStop());
  }

  /**
   * Returns whether to record the job's run as stopped. It warns if the work returned normally
   * after a request to stop, and counts as stopped only because {@code finishesOnStop} is not set.
   */
  private boolean settleStop() {
    if (!isStopRequested || isStopped || isFailed) {
      return isStopped || isStopRequested;
    }
    if (finishesOnStop() == null) {
      String key =
          request
              .spec()
              .get("job")
              .get("onceFor")
              .optional(Json::text)
              .or(() -> scheduled().map(Instant::toString))
              .map(text -> " for `" + text + "`")
              .orElse("");
      Events.warn(
          "the job `"
              + name()
              + "`"
              + key
              + " returned after a stop, so it counts as failed and may run again; if a return"
              + " means finished, set LEASEHOLD_FINISHES_ON_STOP=1 or the option finishesOnStop; if"
              + " the work gave up, throw an exception, or set that option to false");
    }
    return watchesStops();
  }

  /** Delays the release until the caller's transaction has ended. */
  void joinTransaction() {
    delayRelease();
    Transactions view = TransactionViews.current();
    ThreadHolds.Entry entry = ThreadHolds.add(this, ThreadHolds.Source.TRANSACTION);
    view.current().orElseThrow().join(this);
    view.runAfterEnd(
        hasCommitted -> {
          // A container's JTA transaction can still roll back after Spring has reported a commit.
          if (!hasCommitted) {
            markFailed();
          }
          ThreadHolds.remove(entry);
          if (closesWithTransaction) {
            close();
          }
          leave();
        });
  }

  void delayRelease() {
    pending.incrementAndGet();
  }

  /** Ends one {@linkplain #delayRelease delay}. */
  void leave() {
    try {
      if (pending.decrementAndGet() == 0) {
        releaseNow();
      }
    } catch (LeaseholdException expected) {
      // A loss has been logged, and cannot change the transaction's result.
    }
  }

  void markFailed() {
    isFailed = true;
  }

  boolean isFailed() {
    return isFailed;
  }

  boolean isClosed() {
    return isClosed.get();
  }

  boolean isUntilCommit() {
    return request.isUntilCommit();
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
    return !isOnlyCallers() || pending.get() > 1 || around.stream().anyMatch(Transaction::isOpen);
  }

  /** Whether it is an open guard of no block, and of no other running thread. */
  boolean isOnlyCallers() {
    return isDelivered
        && !isPassedOn
        && !isClosed()
        && (acquirer == Thread.currentThread() || !acquirer.isAlive());
  }

  /** Whether this guard's minimum hold lasts longer than the request would wait. */
  boolean outlasts(Request other) {
    return request.spec().get("atLeastMs").value() instanceof Duration minimum
        && other.spec().get("timeoutMs").value() instanceof Duration timeout
        && minimum.minusNanos(System.nanoTime() - acquiredNanos).compareTo(timeout) > 0;
  }

  /** The TTL. A configuration file may have set a longer one than the client's. */
  long ttlNanos() {
    return request.spec().get("ttlMs").value() instanceof Duration own
        ? TimeUnit.NANOSECONDS.convert(own)
        : Math.max(TimeUnit.NANOSECONDS.convert(client().ttl), remaining().toNanos());
  }

  Hold hold(String name) {
    return reentered.getOrDefault(name, hold);
  }

  private Set<Hold> holds() {
    if (reentered.isEmpty()) {
      return Set.of(hold);
    }
    Set<Hold> all = new HashSet<>(reentered.values());
    all.add(hold);
    return all;
  }

  void closeWithTransaction() {
    closesWithTransaction = true;
  }

  Checks checks() {
    return request.client().checks;
  }

  private Json releaseMessage(long part) {
    return Json.of(
        "op",
        "release",
        "hold",
        part,
        "failed",
        isFailed,
        "exception",
        isJob() ? exceptionType : null,
        "stopped",
        isJob() && settleStop(),
        "onlyLoss",
        true,
        "tokenUnread",
        !isTokenRead());
  }

  Guard deliver() {
    isDelivered = true;
    return this;
  }

  /** Undoes an acquisition that no caller has received. No minimum hold remains. */
  void discard() {
    handles.forEach(Calls::drop);
    pending.set(0);
    ended(null);
    beginClose();
    ThreadHolds.first(entry -> entry.guard() == this).ifPresent(ThreadHolds::remove);
  }

  void abandon(Thread dead) {
    if (pending.getAndSet(0) > 0) {
      handles.forEach(each -> Calls.run(Json.of("op", "abandon", "hold", each)));
      String message =
          "the thread `"
              + dead.getName()
              + "` has ended while it held "
              + names()
              + ", which will now expire; unlock in a finally block";
      ended(new LostException(message));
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

  Client client() {
    return request.client();
  }

  private boolean isExclusive() {
    return !request.kind().equals("permits") && !isShared();
  }

  /** Whether it has only entered holds that other guards have acquired. */
  boolean isReentry() {
    return held.get("reentered").isTrue();
  }

  /** Whether it is a new grant of an exclusive lock that may protect a transaction's data. */
  boolean isNewProtection() {
    return isExclusive() && !isReentry() && request.end() != Request.End.WITH_BLOCK;
  }

  boolean guardsData() {
    return request.guardsData();
  }

  boolean isJob() {
    return request.isJob();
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
