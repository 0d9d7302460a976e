package leasehold;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.locks.Lock;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/**
 * The ways to take a lock. A timeout of zero does not wait, and an interrupt withdraws the claim.
 *
 * <p>A wait without a timeout throws {@link IllegalStateException} if the lock {@linkplain
 * #isHeldByCurrentThread belongs to the same thread}. A long wait behind another guard of this JVM
 * logs a warning.
 *
 * @param <S> the kind of lock
 */
public abstract sealed class Lockable<S> extends Options<S>
    permits Reservable, ReservedWork, MultiLock, RwLock.Access {
  Lockable(Request request, Function<Request, S> copy) {
    super(request, copy);
  }

  /**
   * Returns a copy that a task can take again while it holds the lock, with the same token.
   * Re-entering a lost lock throws {@link LostException}. The copy's guards belong to the thread
   * that acquired them, and expire if that thread ends. Asynchronous calls never re-enter. Neither
   * do other tasks that the thread runs in the middle of the holder's task, as a ForkJoinPool may.
   * To re-enter in a loop on a pool's thread, prefer {@link #asLock}.
   *
   * @throws IllegalArgumentException for a semaphore or a pool
   */
  public S reentrant() {
    return with("reentrant", true);
  }

  /**
   * Returns a copy for a caller that skips its work if the lock is busy; {@code work} names that
   * work. A busy lock then logs a warning if its holder is known not to be doing the same work.
   */
  public S skipping(String work) {
    return with("skips", Arguments.text("the work's name", work));
  }

  /** Waits for the lock without a limit. */
  public Guard acquire() throws InterruptedException {
    return bound(request.acquire());
  }

  /**
   * Waits for the lock.
   *
   * @throws BusyException if it is still taken when the timeout ends
   */
  public Guard acquire(Duration timeout) throws InterruptedException {
    return bound(request.timeout(timeout).acquire());
  }

  /** Takes the lock if it is free. */
  public Optional<Guard> tryAcquire() {
    return optional(request.timeout(Duration.ZERO).acquireUninterruptibly());
  }

  /** Waits for the lock, and returns nothing if it is still taken when the timeout ends. */
  public Optional<Guard> tryAcquire(Duration timeout) throws InterruptedException {
    return optional(request.timeout(timeout).acquire());
  }

  /** Like {@link #acquireAsync(Duration)}, without a limit. */
  public CompletableFuture<Guard> acquireAsync() {
    return request.acquireAsync();
  }

  /**
   * Like {@link #acquire(Duration)}, without blocking. Calling {@code cancel} or {@code orTimeout}
   * on the returned future withdraws the claim. Calling them on a dependent stage does not, and the
   * guard is then never closed, so prefer {@link #callAsync}.
   */
  public CompletableFuture<Guard> acquireAsync(Duration timeout) {
    return request.timeout(timeout).acquireAsync();
  }

  /** Like {@link #call(Duration, Work)}, and waits without a limit. */
  public <T extends @Nullable Object, E extends Throwable> T call(Work<Guard, T, E> work)
      throws E, InterruptedException {
    Arguments.required("the work", work);
    try (Request.Reply reply = request.acquire()) {
      return Block.call(reply.guard(), work);
    }
  }

  /**
   * Runs the work under the lock, in this thread. If it returns a {@link CompletionStage}, the lock
   * is held until that completes.
   *
   * @throws BusyException if the lock is still taken when the timeout ends
   * @throws LostException if the hold ended before the work did
   */
  public <T extends @Nullable Object, E extends Throwable> T call(
      Duration timeout, Work<Guard, T, E> work) throws E, InterruptedException {
    Arguments.required("the work", work);
    try (Request.Reply reply = request.timeout(timeout).acquire()) {
      return Block.call(reply.guard(), work);
    }
  }

  /** Like {@link #call(Work)}, without a result. */
  public <E extends Throwable> void run(Action<Guard, E> action) throws E, InterruptedException {
    call(Block.asWork(action));
  }

  /** Like {@link #call(Duration, Work)}, without a result. */
  public <E extends Throwable> void run(Duration timeout, Action<Guard, E> action)
      throws E, InterruptedException {
    call(timeout, Block.asWork(action));
  }

  /** Like {@link #callAsync(Duration, Work)}, and waits without a limit. */
  public <T extends @Nullable Object> CompletableFuture<T> callAsync(
      Work<Guard, ? extends CompletionStage<T>, ?> work) {
    return Block.callAsync(request, work);
  }

  /**
   * Starts the work on a background thread once the lock is held, and releases the lock when the
   * work's stage completes. Cancelling the result ends the wait, but work that has started keeps
   * its lock.
   */
  public <T extends @Nullable Object> CompletableFuture<T> callAsync(
      Duration timeout, Work<Guard, ? extends CompletionStage<T>, ?> work) {
    return Block.callAsync(request.timeout(timeout), work);
  }

  /**
   * Returns this lock as a {@linkplain #reentrant reentrant} {@code Lock}, which belongs to the
   * thread that locked it and does not support {@code newCondition()}. All such views of one lock
   * and client are interchangeable. {@link Guard#current} gives the token, and {@code unlock()}
   * throws {@link LostException} after a loss.
   *
   * @throws IllegalArgumentException for a semaphore or a pool
   */
  public Lock asLock() {
    return new LockView(request.with("reentrant", true).validated());
  }

  /**
   * Asks the engine whether a new caller would have to wait. The answer may be out of date when it
   * arrives.
   */
  public boolean isLocked() {
    return request.client().send("locked", "lock", request.spec()).isTrue();
  }

  /**
   * Returns whether this thread has taken the lock through {@code call}, {@code run}, {@link
   * #asLock} or {@link #reentrant}, and has not released it. That stays true after a loss; see
   * {@link Guard#isValid}. If the thread runs another task in the middle of the holder's task, and
   * that task has tried and failed to take the {@code Lock}, the result is false in that task.
   */
  public boolean isHeldByCurrentThread() {
    return ThreadHolds.isHeld(request);
  }

  private Optional<Guard> optional(Request.Reply reply) {
    return reply.isHeld() ? Optional.of(bound(reply)) : Optional.empty();
  }

  private Guard bound(Request.Reply reply) {
    try (reply) {
      Guard guard = reply.guard();
      if (request.isUntilCommit()) {
        guard.keepers.closesWithTransaction = true;
      } else if (request.spec().has("reentrant")) {
        guard.custody.bind(ThreadHolds.Source.REENTRANT_GUARD);
      }
      return guard.custody.deliver();
    }
  }
}
