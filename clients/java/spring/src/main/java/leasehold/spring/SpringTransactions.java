package leasehold.spring;

import java.util.HashSet;
import java.util.Optional;
import java.util.Set;
import java.util.function.Consumer;
import java.util.function.Supplier;
import java.util.stream.Stream;
import leasehold.Transactions;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/** Tells the library about Spring's transactions. It listens to every transaction manager bean. */
final class SpringTransactions implements Transactions, TransactionExecutionListener {
  static final SpringTransactions INSTANCE = new SpringTransactions();

  static final boolean HAS_HIBERNATE =
      Stream.of("org.hibernate.Session", "org.springframework.orm.jpa.EntityManagerHolder")
          .allMatch(name -> ClassUtils.isPresent(name, Locked.class.getClassLoader()));

  /** A check that each writing transaction of this thread must pass before it commits. */
  static final ThreadLocal<Runnable> PRECONDITION = new ThreadLocal<>();

  private static final ThreadLocal<Long> LAST_COMMIT = new ThreadLocal<>();

  private SpringTransactions() {}

  /** The state of this thread's transaction, if it has one. */
  static Optional<State> current() {
    if (!TransactionSynchronizationManager.isActualTransactionActive()
        || !TransactionSynchronizationManager.isSynchronizationActive()) {
      return Optional.empty();
    }
    for (var registered : TransactionSynchronizationManager.getSynchronizations()) {
      if (registered instanceof State state) {
        return Optional.of(state);
      }
    }
    var state = new State();
    TransactionSynchronizationManager.registerSynchronization(state);
    return Optional.of(state);
  }

  @Override
  public void afterBegin(TransactionExecution transaction, @Nullable Throwable failure) {
    current();
  }

  @Override
  public void beforeCommit(TransactionExecution transaction) {
    if (transaction.isNewTransaction() && !transaction.isReadOnly()) {
      current().ifPresent(state -> state.events.accept(Event.COMMIT_SENT));
    }
  }

  @Override
  public boolean isOpen() {
    return current().filter(state -> state.isOpen).isPresent();
  }

  @Override
  public boolean isReadOnly() {
    return TransactionSynchronizationManager.isCurrentTransactionReadOnly();
  }

  @Override
  public boolean hasCommittedSince(long nanoTime) {
    return LAST_COMMIT.get() != null && LAST_COMMIT.get() - nanoTime > 0;
  }

  @Override
  public Supplier<Optional<String>> watchStaleReads() {
    return HAS_HIBERNATE && current().map(state -> state.isOpen).orElse(true)
        ? OpenEntityManager.watchLatest()
        : Optional::empty;
  }

  @Override
  public void enlist(Runnable check, Consumer<Boolean> afterEnd) {
    TransactionSynchronizationManager.registerSynchronization(
        new TransactionSynchronization() {
          /**
           * The savepoints that were set after this registration. A rollback to any other savepoint
           * undoes the work under the lock.
           */
          private final Set<Object> later = new HashSet<>();

          private boolean isUndone;

          @Override
          public void savepoint(Object savepoint) {
            later.add(savepoint);
          }

          @Override
          public void savepointRollback(Object savepoint) {
            isUndone |= !later.contains(savepoint);
          }

          @Override
          public void beforeCommit(boolean readOnly) {
            check.run();
          }

          @Override
          public void afterCompletion(int status) {
            afterEnd.accept(status == STATUS_COMMITTED && !isUndone);
          }
        });
  }

  /**
   * The state of one transaction. Its callbacks run before the application's, which may release a
   * lock.
   */
  static final class State implements TransactionSynchronization {
    /** False after the commit, and around a locked method that suspends the transaction. */
    boolean isOpen = true;

    private final Consumer<Event> events = Transactions.track();

    @Override
    public int getOrder() {
      return HIGHEST_PRECEDENCE;
    }

    @Override
    public void beforeCommit(boolean readOnly) {
      if (!readOnly && PRECONDITION.get() != null) {
        PRECONDITION.get().run();
      }
    }

    @Override
    public void afterCommit() {
      isOpen = false;
      if (!INSTANCE.isReadOnly()) {
        LAST_COMMIT.set(System.nanoTime());
        // Report COMMIT_SENT here too, because a transaction manager that is not a bean has no
        // listener that reports it.
        events.accept(Event.COMMIT_SENT);
        events.accept(Event.COMMITTED);
      }
    }

    @Override
    public void afterCompletion(int status) {
      if (status != STATUS_COMMITTED && !INSTANCE.isReadOnly()) {
        LAST_COMMIT.remove();
        events.accept(status == STATUS_ROLLED_BACK ? Event.ROLLED_BACK : Event.UNKNOWN);
      }
      events.accept(Event.CLOSED);
    }
  }
}
