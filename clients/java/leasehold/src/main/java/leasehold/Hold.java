package leasehold;

import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import leasehold.LostException.Progress;
import org.jspecify.annotations.Nullable;

/** The state that the guards of one acquisition share: the first guard and its re-entries. */
final class Hold {
  /** The number by which the native library recognizes a re-entry. */
  final long owner;

  private final long acquiredNanos = System.nanoTime();
  private final List<Transaction> around;
  private final AtomicInteger users = new AtomicInteger();
  private volatile long usedNanos;
  private volatile ThreadTransactions worker = ThreadTransactions.current();

  /** The first transaction that a fence or {@code untilCommit} has allowed to commit. */
  private @Nullable Object admitted;

  private boolean hasAdmittedSeveral;

  /** {@code around} has the writing transactions in which the lock was taken. */
  Hold(long owner, List<Transaction> around) {
    this.owner = owner;
    this.around = around;
  }

  /** Notes that a guard is open, or is held until a commit at the application's request. */
  void beginUse() {
    users.incrementAndGet();
  }

  void endUse() {
    usedNanos = System.nanoTime();
    users.decrementAndGet();
  }

  boolean isInUse() {
    return users.get() > 0;
  }

  /** When the latest use ended. */
  long usedNanos() {
    return usedNanos;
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
    return !hasAdmittedSeveral
        && (admitted == null || admitted == transaction)
        && around.stream().allMatch(other -> other == transaction || other.isRolledBack())
        && !worker.mayCommitBeside(transaction, acquiredNanos)
        && !ThreadTransactions.current().mayCommitBeside(transaction, acquiredNanos);
  }
}
