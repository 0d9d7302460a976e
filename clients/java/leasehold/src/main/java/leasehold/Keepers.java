package leasehold;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import org.jspecify.annotations.Nullable;

/**
 * Reports one guard to the transactions that may keep its lock. Each of them <em>pins</em> the
 * guard, which then shows the lock's state beyond the end of its block.
 */
final class Keepers {
  volatile boolean closesWithTransaction;
  private final Guard guard;

  /** The writing transactions in which the lock was taken. */
  private final List<Transaction> around;

  /** For a job, whether its work has written nothing in each of those. */
  private Map<Transaction, BooleanSupplier> watches = Map.of();

  /** One for the block, and one for each transaction. */
  private final AtomicInteger pins = new AtomicInteger(1);

  private volatile @Nullable Runnable stopWatchingEntities;
  private volatile @Nullable Transaction latest;
  private volatile boolean keepsHandle;

  Keepers(Guard guard, List<Transaction> around) {
    this.guard = guard;
    this.around = around;
  }

  /** Tells the framework that other work may have changed the data of this lock. */
  void watchEntities(Transactions view) {
    stopWatchingEntities = view.watchEntities();
  }

  boolean isWatching() {
    return stopWatchingEntities != null;
  }

  /** Prepares for the work, on the acquiring thread. */
  void beginBlock() {
    if (guard.request.isUntilCommit()) {
      joinTransaction();
    } else if (guard.request.isJob() && guard.request.protectsWrites() && !around.isEmpty()) {
      watches = new HashMap<>();
      around.forEach(transaction -> watches.put(transaction, transaction.writes().watch()));
    }
  }

  /**
   * Holds the lock until the caller's transaction has ended. That needs a second machine, because
   * {@link Transaction#end} precedes the application's callbacks, and because a container's JTA
   * transaction can still roll back after Spring has reported a commit.
   */
  private void joinTransaction() {
    Transactions view = TransactionViews.current();
    Transaction transaction = view.current().orElseThrow();
    ThreadHolds.Entry entry = ThreadHolds.add(guard, ThreadHolds.Source.TRANSACTION);
    var late = new Machine();
    pin();
    view.runAfterEnd(
        hasCommitted -> {
          ThreadHolds.remove(entry);
          try {
            if (closesWithTransaction) {
              guard.close();
            }
          } finally {
            late.end(hasCommitted);
            unpin(null);
          }
        });
    transaction.join(guard);
    late.report("untilEnd", guard);
  }

  /**
   * Reports the end of the block, and returns whether the handle must outlast it. {@code active}
   * has the transactions of the closing thread, which may have written under the lock.
   */
  boolean endBlock(List<Transaction> active) {
    if (guard.request.end() == Request.End.WITH_WRITES && guard.request.protectsWrites()) {
      around.forEach(this::offerTo);
      active.stream().filter(each -> !around.contains(each)).forEach(this::offerTo);
    }
    keepsHandle = pins.get() > 1;
    return keepsHandle;
  }

  private void offerTo(Transaction transaction) {
    BooleanSupplier watch = watches.get(transaction);
    boolean isUnwritten =
        watch != null && transaction.writes() != Transaction.Writes.UNKNOWN && watch.getAsBoolean();
    if (transaction.keep(guard, isUnwritten)) {
      latest = transaction;
    }
  }

  /** Notes the result of the block's release, and returns the error for its caller. */
  <T extends Throwable> @Nullable T released(@Nullable T error) {
    unpin(error);
    Transaction transaction = latest;
    if (error instanceof LostException loss && transaction != null && transaction.canRefuse()) {
      guard.hold.refuse(loss, transaction);
    }
    // The commit reports the loss of a lock with `untilCommit`.
    return keepsHandle && guard.request.isUntilCommit() ? null : error;
  }

  void pin() {
    pins.incrementAndGet();
  }

  void unpin(@Nullable Throwable error) {
    if (pins.decrementAndGet() == 0) {
      if (keepsHandle) {
        Calls.drop(guard.handle);
      }
      finish(error);
    }
  }

  /** Ends the guard, whatever pins it. Returns false if it had ended before. */
  boolean unpinAll(@Nullable Throwable error) {
    boolean wasOpen = pins.getAndSet(0) > 0;
    if (wasOpen) {
      finish(error);
    }
    return wasOpen;
  }

  private void finish(@Nullable Throwable error) {
    if (isWatching()) {
      stopWatchingEntities.run();
    }
    guard.ended(error);
  }

  /** Whether a transaction has the lock, or may yet keep it. */
  boolean mayKeep() {
    return pins.get() > 1 || around.stream().anyMatch(Transaction::isOpen);
  }
}
