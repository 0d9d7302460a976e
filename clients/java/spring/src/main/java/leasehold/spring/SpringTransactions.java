package leasehold.spring;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Consumer;
import java.util.stream.Stream;
import leasehold.Transaction;
import leasehold.Transactions;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.ResourceHolderSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/** Tells the library about Spring's transactions. It listens to every transaction manager bean. */
final class SpringTransactions implements Transactions, TransactionExecutionListener {
  static final SpringTransactions INSTANCE = new SpringTransactions();

  static final boolean HAS_HIBERNATE =
      Stream.of("org.hibernate.Session", "org.springframework.orm.jpa.EntityManagerHolder")
          .allMatch(SpringTransactions::isPresent);

  private static final boolean HAS_JDBC =
      isPresent("org.springframework.jdbc.datasource.JdbcTransactionObjectSupport");

  /** The class of spring-test that begins the transaction around a test. */
  private static final String TEST_CONTEXT =
      "org.springframework.test.context.transaction.TransactionContext";

  private static final boolean HAS_TESTS = isPresent(TEST_CONTEXT);

  /** How far that class can be from a listener, if the transaction manager has proxies. */
  private static final int TEST_FRAMES_MAX = 32;

  private SpringTransactions() {}

  private static boolean isPresent(String type) {
    return ClassUtils.isPresent(type, Locked.class.getClassLoader());
  }

  /** The state of this thread's transaction, if it has one. */
  static Optional<State> state() {
    if (!isActive()) {
      return Optional.empty();
    }
    for (var registered : TransactionSynchronizationManager.getSynchronizations()) {
      if (registered instanceof State state) {
        return Optional.of(state);
      }
    }
    return Optional.of(register(null, false));
  }

  private static boolean isActive() {
    return TransactionSynchronizationManager.isActualTransactionActive()
        && TransactionSynchronizationManager.isSynchronizationActive();
  }

  private static State register(@Nullable TransactionExecution execution, boolean isTest) {
    var state = new State(execution, isTest);
    TransactionSynchronizationManager.registerSynchronization(state);
    return state;
  }

  @Override
  public void afterBegin(TransactionExecution execution, @Nullable Throwable failure) {
    if (failure == null && execution.isNewTransaction() && isActive()) {
      register(execution, HAS_TESTS && isBegunForTest());
    }
  }

  private static boolean isBegunForTest() {
    return StackWalker.getInstance()
        .walk(
            frames ->
                frames
                    .limit(TEST_FRAMES_MAX)
                    .anyMatch(frame -> frame.getClassName().equals(TEST_CONTEXT)));
  }

  /** Follows all of the application's callbacks, which may still write or take locks. */
  @Override
  public void beforeCommit(TransactionExecution execution) {
    if (execution.isNewTransaction()) {
      state().filter(state -> state.execution == execution).ifPresent(State::prepareCommit);
    }
  }

  @Override
  public Optional<Transaction> current() {
    return state().filter(state -> state.isOpen).map(state -> state.locks);
  }

  @Override
  public void runAfterEnd(Consumer<Boolean> action) {
    TransactionSynchronizationManager.registerSynchronization(
        new Callback() {
          @Override
          public void afterCompletion(int status) {
            action.accept(status == STATUS_COMMITTED);
          }
        });
  }

  @Override
  public Runnable watchEntities() {
    return HAS_HIBERNATE ? EarlierEntities.watch() : () -> {};
  }

  @Override
  public void admit(List<String> names) {
    Snapshots.admit(names);
  }

  /** A callback of the starter, which has no writes of its own. */
  interface Callback extends TransactionSynchronization {}

  /**
   * The state of one transaction. Its callbacks run before the application's, which may need a lock
   * that the transaction has kept.
   */
  static final class State implements Callback {
    /** False after the commit, and around a locked method that suspends the transaction. */
    boolean isOpen = true;

    final boolean isTest;
    private final Transaction locks;

    /** The connections and sessions with which it began, by their keys. */
    private final List<Map.Entry<Object, Object>> resources = new ArrayList<>();

    /** Null if the transaction manager is not a bean, and so has no listener. */
    private final @Nullable TransactionExecution execution;

    /** Its callbacks, while another transaction's have replaced them. */
    private @Nullable List<TransactionSynchronization> suspended;

    private State(@Nullable TransactionExecution execution, boolean isTest) {
      this.execution = execution;
      this.isTest = isTest;
      TransactionSynchronizationManager.getResourceMap()
          .forEach(
              (key, resource) -> {
                if (resource instanceof ResourceHolderSupport holder
                    && holder.isSynchronizedWithTransaction()) {
                  resources.add(Map.entry(key, holder));
                }
              });
      locks =
          new Transaction(
              TransactionSynchronizationManager.isCurrentTransactionReadOnly()
                  ? Transaction.Kind.READ_ONLY
                  : isTest ? Transaction.Kind.TEST : Transaction.Kind.WRITING,
              this::isAttached,
              execution != null && HAS_JDBC
                  ? new SpringWrites(execution, this)
                  : Transaction.Writes.UNKNOWN);
    }

    List<Object> holders() {
      return resources.stream().map(Map.Entry::getValue).toList();
    }

    List<TransactionSynchronization> callbacks() {
      return suspended != null
          ? suspended
          : TransactionSynchronizationManager.getSynchronizations();
    }

    @Override
    public void suspend() {
      suspended = TransactionSynchronizationManager.getSynchronizations();
    }

    @Override
    public void resume() {
      suspended = null;
    }

    /**
     * Another manager's transaction suspends only this one's callbacks. Its connection stays bound
     * to the thread, and takes writes.
     */
    private boolean isAttached() {
      Map<Object, Object> bound = TransactionSynchronizationManager.getResourceMap();
      return isOpen
          && !resources.isEmpty()
          && resources.stream().allMatch(each -> bound.get(each.getKey()) == each.getValue());
    }

    @Override
    public int getOrder() {
      return HIGHEST_PRECEDENCE;
    }

    @Override
    public void savepoint(Object savepoint) {
      locks.setSavepoint(savepoint);
    }

    @Override
    public void savepointRollback(Object savepoint) {
      locks.rollBackTo(savepoint);
    }

    @Override
    public void beforeCommit(boolean readOnly) {
      if (execution == null) {
        prepareCommit();
      }
    }

    private void prepareCommit() {
      // JPA would flush inside the commit, where a kept lock can no longer be given up to a rival
      // whose row lock blocks the flush.
      if (locks.hasKeptLocks()
          && execution instanceof TransactionStatus status
          && HAS_HIBERNATE
          && OpenEntityManager.flushesAtCommit()) {
        status.flush();
      }
      locks.prepareCommit();
    }

    @Override
    public void afterCommit() {
      afterCompletion(STATUS_COMMITTED);
    }

    @Override
    public void afterCompletion(int status) {
      isOpen = false;
      locks.end(status == STATUS_COMMITTED);
    }
  }
}
