package leasehold;

import java.util.List;
import java.util.Optional;
import java.util.function.Consumer;

/**
 * A framework's view of the calling thread's transaction. The Spring Boot starter installs one, so
 * applications do not use this interface. The defaults describe a thread without transactions.
 */
public interface Transactions {
  /**
   * Makes all clients use this view, in place of the previous one. If applications with different
   * class loaders share this library, each keeps the view whose class it has loaded.
   */
  static void install(Transactions view) {
    TransactionViews.install(Arguments.required("the view", view));
  }

  /** Returns the transaction that the thread is in, if that can still roll back. */
  default Optional<Transaction> current() {
    return Optional.empty();
  }

  /**
   * Runs the action after the current transaction's {@link Transaction#end}, and after the
   * application's callbacks for its commit. Its argument says whether the transaction is known to
   * have committed.
   */
  default void runAfterEnd(Consumer<Boolean> action) {
    throw new IllegalStateException("there is no transaction; begin one first");
  }

  /**
   * Called when an exclusive lock without {@link Options#endsWithBlock} is granted, so that an
   * ORM's cached objects can be kept from overwriting newer rows. The result is run after the
   * release, on any thread.
   */
  default Runnable watchEntities() {
    return () -> {};
  }

  /**
   * Called on the acquiring thread when such a lock is granted, before its work. An exception
   * undoes the acquisition, and reaches the caller. It is not called for a re-entry, or for locks
   * that a transaction has kept.
   */
  default void admit(List<String> names) {}
}
