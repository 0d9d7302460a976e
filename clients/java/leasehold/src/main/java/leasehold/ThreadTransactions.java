package leasehold;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.jspecify.annotations.Nullable;

/** The writing transactions of one thread. Any thread may read it. */
final class ThreadTransactions {
  private static final ThreadLocal<ThreadTransactions> CURRENT =
      ThreadLocal.withInitial(ThreadTransactions::new);

  /** The transactions that have not ended, including suspended ones. */
  final List<Transaction> open = new CopyOnWriteArrayList<>();

  /** When the latest transaction that may have committed has ended. */
  volatile @Nullable Long committedNanos;

  static ThreadTransactions current() {
    return CURRENT.get();
  }

  /** The transactions in which this thread can write now. */
  static List<Transaction> active() {
    Transaction managed = TransactionViews.current().current().orElse(null);
    List<Transaction> open = current().open;
    if (open.isEmpty()) {
      return List.of();
    }
    List<Transaction> active = new ArrayList<>(open);
    active.removeIf(each -> each != managed && !each.isAttached.getAsBoolean());
    return active;
  }

  /** Whether another transaction has committed since this time, or has begun and is still open. */
  boolean mayCommitBeside(Object transaction, long sinceNanos) {
    return open.stream()
            .anyMatch(other -> other != transaction && other.begunNanos - sinceNanos > 0)
        || committedNanos != null && committedNanos - sinceNanos > 0;
  }
}
