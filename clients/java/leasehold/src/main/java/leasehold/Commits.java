package leasehold;

import org.jspecify.annotations.Nullable;

/**
 * What a hold and its re-entries know for {@link LostException#committed}. The hold's last own
 * transaction decides: that of a fence, of {@code untilCommit} or of a locked method. Without one,
 * the last transaction of the acquiring thread does.
 */
final class Commits {
  private final Thread acquirer = Thread.currentThread();
  private final boolean isInOlderTransaction = isWriting();

  /** The time after which a commit of the thread counts; null if only {@link #end} does. */
  private @Nullable Long observesSince = System.nanoTime();

  private boolean isOpen;
  private boolean hasLastCommitted;
  private boolean hasAnyCommitted;

  /** Whether this thread is in a transaction that may write, and can still roll back. */
  static boolean isWriting() {
    return Fence.isInside() || Guard.transactions.isOpen() && !Guard.transactions.isReadOnly();
  }

  /** Begins an own transaction, and returns whether it is the outermost one. */
  synchronized boolean begin() {
    if (isOpen) {
      return false;
    }
    observe();
    isOpen = true;
    hasLastCommitted = false;
    observesSince = null;
    return true;
  }

  /** The application's callbacks can run between the commit and {@link #end}. */
  synchronized void expectCommitAfter(long nanoTime) {
    observesSince = nanoTime;
  }

  synchronized void end(boolean isOutermost, boolean hasCommitted) {
    hasAnyCommitted |= hasCommitted;
    if (isOutermost) {
      isOpen = false;
      hasLastCommitted = hasCommitted;
      observesSince = null;
    }
  }

  synchronized void observe() {
    if (observesSince != null && acquirer == Thread.currentThread()) {
      hasLastCommitted = Guard.transactions.hasCommittedSince(observesSince);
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
      return loss;
    }
    String advice =
        isCommitted
            ? "; a transaction under it has committed all the same, so do not repeat that work"
            : "; its latest work has not committed, but another transaction under it has";
    return new LostException(loss.getMessage() + advice, isCommitted, loss.outcome());
  }

  LostException explain(LostException loss) {
    return explain(loss, hasCommitted());
  }
}
