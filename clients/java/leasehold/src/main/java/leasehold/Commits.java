package leasehold;

import leasehold.LostException.Progress;
import leasehold.Transactions.Event;
import org.jspecify.annotations.Nullable;

/**
 * What a hold and its re-entries know for a {@link LostException}. For {@code committed}, the
 * hold's last own transaction decides: that of a fence, of {@code untilCommit} or of a locked
 * method. Without one, the last transaction of the acquiring thread does. A rollback counts only if
 * the loss may have caused it.
 */
final class Commits {
  private final Thread acquirer = Thread.currentThread();
  private final boolean isInOlderTransaction = isWriting();

  /** The time after which a commit of the thread counts; null if only {@link #end} does. */
  private @Nullable Long observesSince = System.nanoTime();

  private boolean isOpen;
  private boolean hasLastCommitted;
  private boolean hasAnyCommitted;

  private final long acquiredNanos = System.nanoTime();
  private ThreadTransactions worker = ThreadTransactions.current();

  /** When the application could first react to the loss. */
  private @Nullable Long lossKnownNanos;

  /** When the latest fence that has written was about to commit. */
  private @Nullable Long fencedNanos;

  /** The state before the latest own transaction, which an unrelated rollback restores. */
  private boolean hadCommitted;

  private boolean wasObserving;
  private long begunNanos;

  /** The own transactions that have not ended, including those that have joined another. */
  private int unended;

  private boolean hasFencedWrite;
  private boolean mayHaveCommitted;
  private boolean wasRefused;

  /** Whether this thread is in a transaction that may write, and can still roll back. */
  static boolean isWriting() {
    return Fence.isInside() || Guard.transactions.isOpen() && !Guard.transactions.isReadOnly();
  }

  /** Begins an own transaction, and returns whether it is the outermost one. */
  synchronized boolean begin() {
    unended++;
    if (isOpen) {
      return false;
    }
    observe();
    hadCommitted = hasLastCommitted;
    wasObserving = observesSince != null;
    begunNanos = System.nanoTime();
    isOpen = true;
    hasLastCommitted = false;
    observesSince = null;
    return true;
  }

  /** The application's callbacks can run between the commit and {@link #end}. */
  synchronized void expectCommitAfter(long nanoTime) {
    observesSince = nanoTime;
  }

  synchronized void prepareFence(boolean hasWritten) {
    mayHaveCommitted = true;
    if (hasWritten) {
      fencedNanos = System.nanoTime();
    }
  }

  synchronized void commitFence(boolean isOutermost, boolean hasWritten) {
    hasFencedWrite |= hasWritten;
    end(isOutermost, true, false);
  }

  synchronized void end(boolean isOutermost, boolean hasCommitted, boolean isLostOrUnknown) {
    unended--;
    hasAnyCommitted |= hasCommitted;
    if (isOutermost) {
      isOpen = false;
      boolean restores = !hasCommitted && !isLostOrUnknown && !isUndone(begunNanos);
      hadCommitted &= restores;
      hasLastCommitted = hasCommitted || hadCommitted;
      observesSince = restores && wasObserving ? System.nanoTime() : null;
    }
  }

  /** Whether the loss may have caused a rollback, or an outcome since this time is unknown. */
  private boolean isUndone(long sinceNanos) {
    return worker.has(Event.ROLLED_BACK, lossKnownNanos) || worker.has(Event.UNKNOWN, sinceNanos);
  }

  /** Notes that the work runs on this thread. */
  synchronized void beginBlock() {
    worker = ThreadTransactions.current();
  }

  /** Notes that the caller learns of the loss, which can roll its transactions back. */
  synchronized void revealLoss() {
    wasRefused |= ThreadTransactions.current().isOpen();
    if (lossKnownNanos == null) {
      lossKnownNanos = System.nanoTime();
    }
  }

  /**
   * Notes that a fence or a re-entry was refused, and returns whether an earlier fence's write
   * stands. With {@code isManaged}, the thread's open transaction is the refused one.
   */
  synchronized boolean refuseEntry(boolean isManaged) {
    wasRefused = true;
    boolean stands = hasFencedWrite || worker.has(Event.COMMITTED, fencedNanos);
    if (stands) {
      observe();
      stands =
          isManaged && !Fence.isInside()
              ? hasLastCommitted || unended == 1 && hadCommitted
              : hasCommitted();
    }
    if (!stands) {
      revealLoss();
    }
    return stands;
  }

  /** Whether no transaction is open, or was refused or rolled back by the loss. */
  synchronized boolean isSettled() {
    return !wasRefused
        && unended <= 0
        && !worker.isOpen()
        && !ThreadTransactions.current().isOpen()
        && !worker.has(Event.ROLLED_BACK, lossKnownNanos);
  }

  /** Also remembers the commits of this thread, which may have been passed the guard. */
  synchronized boolean mayHaveCommitted() {
    mayHaveCommitted |=
        hasAnyCommitted
            || worker.has(Event.COMMIT_SENT, acquiredNanos)
            || ThreadTransactions.current().has(Event.COMMIT_SENT, acquiredNanos);
    return mayHaveCommitted;
  }

  synchronized void observe() {
    mayHaveCommitted();
    if (observesSince != null && acquirer == Thread.currentThread()) {
      boolean hasEarlier = hadCommitted && !isOpen || worker.has(Event.COMMITTED, observesSince);
      hasLastCommitted =
          Guard.transactions.hasCommittedSince(observesSince)
              || hasEarlier && !isUndone(observesSince);
      hasAnyCommitted |= hasLastCommitted;
    }
  }

  synchronized boolean hasCommitted() {
    return hasLastCommitted && (isInOlderTransaction || !isWriting());
  }

  /** Whether the caller is a callback that follows the commit of an own transaction. */
  synchronized boolean isAfterCommit() {
    observe();
    return isOpen && hasLastCommitted;
  }

  synchronized LostException explain(LostException loss, boolean isCommitted) {
    if (!hasAnyCommitted) {
      // Only an own transaction checks the lock before it commits.
      boolean mayStillCommit =
          worker != ThreadTransactions.current() && worker.isOpen() && unended <= 0;
      return mayStillCommit || mayHaveCommitted() ? loss.with(Progress.PARTIAL) : loss;
    }
    String advice =
        isCommitted
            ? "; a transaction under it has committed all the same, so do not repeat that work"
            : "; its latest work has not committed, but another transaction under it has";
    return new LostException(loss.getMessage() + advice, isCommitted, loss.outcome())
        .with(Progress.PARTIAL);
  }

  LostException explain(LostException loss) {
    return explain(loss, hasCommitted());
  }
}
