package leasehold;

import java.util.List;
import leasehold.LostException.Progress;
import org.jspecify.annotations.Nullable;

/**
 * The commits under one acquisition, which give a loss its progress. The first guard shares it with
 * its re-entries.
 */
final class Hold {
  private final long acquiredNanos = System.nanoTime();
  private final List<Transaction> around;
  private volatile ThreadTransactions worker = ThreadTransactions.current();

  /** The first transaction that a fence or {@code untilCommit} has allowed to commit. */
  private @Nullable Object admitted;

  private boolean hasAdmittedSeveral;

  /** The number of transactions whose check before the commit is in progress. */
  private int checks;

  /** {@code around} has the writing transactions in which the lock was taken. */
  Hold(List<Transaction> around) {
    this.around = around;
  }

  /** Notes that the work runs on this thread. */
  void beginBlock() {
    worker = ThreadTransactions.current();
  }

  /**
   * Checks the lease before a transaction's commit. The check and its record are one step, so that
   * the refusal of another transaction cannot overlook this commit.
   */
  synchronized void admit(Lease lease, Object transaction) {
    lease.checkFor(transaction);
    noteCommit(transaction);
  }

  /** Like {@link #admit}, around a check that covers several holds. */
  synchronized void beginCheck() {
    checks++;
  }

  /** The transaction is null if it has been refused. */
  synchronized void endCheck(@Nullable Object transaction) {
    checks--;
    if (transaction != null) {
      noteCommit(transaction);
    }
  }

  synchronized void noteCommit(Object transaction) {
    if (admitted == null) {
      admitted = transaction;
    }
    hasAdmittedSeveral |= admitted != transaction;
  }

  /** Sets the progress of a loss that keeps this transaction from committing. */
  LostException refuse(LostException loss, Object transaction) {
    loss.refused = transaction;
    return loss.with(hasOnly(transaction) ? Progress.ROLLED_BACK : Progress.PARTIAL);
  }

  /** Makes a loss, possibly of an inner lock, describe the work under this hold too. */
  void widen(LostException loss) {
    Object transaction = loss.refused;
    if (transaction == null || !hasOnly(transaction)) {
      loss.with(Progress.PARTIAL);
    }
  }

  /** Whether no other known transaction under this hold has committed or may commit. */
  private synchronized boolean hasOnly(Object transaction) {
    return checks == 0
        && !hasAdmittedSeveral
        && (admitted == null || admitted == transaction)
        && around.stream().allMatch(other -> other == transaction || other.isRolledBack())
        && !worker.mayCommitBeside(transaction, acquiredNanos)
        && !ThreadTransactions.current().mayCommitBeside(transaction, acquiredNanos);
  }
}
