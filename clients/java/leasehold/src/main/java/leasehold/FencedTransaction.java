package leasehold;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.locks.ReentrantLock;
import org.jspecify.annotations.Nullable;

/**
 * The fence of a transaction that a framework manages; for other transactions, use {@link Fence}.
 * Enter the fence before the first read, call {@link #prepareCommit} before the commit, and close
 * the fence before the connection returns to its pool. Release the lock last.
 *
 * <p>If the lock is lost before {@link #prepareCommit}, a background thread rolls the transaction
 * back, so that it does not block the next holder.
 */
public final class FencedTransaction implements AutoCloseable {
  /** The transactions whose work has not ended. */
  private static final Set<FencedTransaction> WORKING = ConcurrentHashMap.newKeySet();

  static {
    Events.sweepFences = FencedTransaction::rollBackLost;
  }

  /** The statement in progress, if it is known. */
  volatile @Nullable Statement running;

  /** Null if the worker has only sequencers. */
  private final @Nullable Lease lease;

  private final Connection connection;
  private final Json plan;

  /** Identifies the transaction, for the progress of a loss. */
  private final Object identity;

  /**
   * Held during a background rollback, so that the connection cannot pass to its next user
   * meanwhile.
   */
  private final ReentrantLock rollback = new ReentrantLock();

  /**
   * Held while a statement that blocks the background rollback is cancelled, so that the
   * cancellation cannot hit the connection's next user.
   */
  private final ReentrantLock cancellation = new ReentrantLock();

  /** A statement that succeeds only in the transaction in which {@link #markStart} was called. */
  private @Nullable String continuityCheck;

  private FencedTransaction(
      @Nullable Lease lease, Connection connection, Json plan, Object identity) {
    this.lease = lease;
    this.connection = connection;
    this.plan = plan;
    this.identity = identity;
  }

  /**
   * Checks the lease's tokens against a table of marks, such as {@link Fence#TABLE}, and raises the
   * marks to them. A mark is the highest token seen for a lock. After any exception, roll the
   * transaction back.
   *
   * @throws StaleException if a later holder has entered
   * @throws LostException if the lock is no longer held
   */
  public static FencedTransaction enter(Lease lease, Connection connection, String table)
      throws SQLException {
    Object managed = TransactionViews.current().current().orElse(null);
    List<String> sequencers = Arguments.required("the guard", lease).sequencers();
    return enter(lease, sequencers, connection, table, managed != null ? managed : new Object());
  }

  static FencedTransaction enter(
      @Nullable Lease lease,
      List<String> sequencers,
      Connection connection,
      String table,
      Object identity)
      throws SQLException {
    if (Arguments.required("the connection", connection).getAutoCommit()) {
      throw new IllegalArgumentException("a fence needs a transaction; turn auto-commit off");
    }
    String dialect = dialect(connection);
    Json message =
        Json.of("op", "sqlFence", "dialect", dialect, "placeholder", "?")
            .with("table", Arguments.text("the table", table))
            .with("sequencers", sequencers);
    Json plan = Calls.run(message);
    List<List<List<Long>>> rows = new ArrayList<>();
    try {
      for (Json step : plan.get("steps").list()) {
        rows.add(run(connection, step));
      }
    } catch (SQLException e) {
      if ("42P01".equals(e.getSQLState())
          || "42S02".equals(e.getSQLState())
          || String.valueOf(e.getMessage()).contains("no such table")) {
        throw new SQLException(
            "the table of marks `"
                + table
                + "` is missing; call Fence.createTable(), or run the output of `leasehold schema"
                + " fence --dialect "
                + dialect
                + "`",
            e.getSQLState(),
            e.getErrorCode(),
            e);
      }
      throw e;
    }
    Calls.run(message.with("rows", rows));
    if (lease != null) {
      lease.checkFor(identity);
    }
    if (plan.has("declare")) {
      execute(connection, plan.get("declare").text());
    }
    var transaction = new FencedTransaction(lease, connection, plan, identity);
    WORKING.add(transaction);
    return transaction;
  }

  /**
   * Makes {@link #prepareCommit} fail if the transaction ends before it, as after a deadlock or an
   * implicit commit. Call it only if you began the transaction, because it may set a savepoint.
   */
  public void markStart() throws SQLException {
    if (dialect(connection).equals("postgres")) {
      // Use a setting instead of a savepoint, which the driver's option `cleanupSavepoints` would
      // release.
      execute(connection, "SET LOCAL leasehold.fenced = 1");
      continuityCheck = "SELECT current_setting('leasehold.fenced')::int";
    } else {
      execute(connection, "SAVEPOINT leasehold_fence");
      continuityCheck = "RELEASE SAVEPOINT leasehold_fence";
    }
  }

  /**
   * Ends the work, and checks that the transaction may commit. An ORM must have flushed its writes
   * before this call.
   *
   * @throws LostException if the lock is no longer held
   */
  public void prepareCommit() throws SQLException {
    checkLease();
    try {
      if (continuityCheck != null) {
        execute(connection, continuityCheck);
      }
    } catch (SQLException e) {
      // The work may have committed by itself, which counts as another transaction.
      if (lease != null) {
        lease.hold.noteCommit(new Object());
      }
      checkLease(e);
      throw new SQLException(
          "the fence's transaction has ended or failed inside the work, and earlier statements may"
              + " have committed; do not commit, roll back, catch a database error or run MySQL's"
              + " DDL there",
          e.getSQLState(),
          e);
    }
    // With several locks, triggers may have raised each mark to the highest of the tokens, so set
    // the marks back.
    for (Json restore : plan.get("restore").list()) {
      try {
        run(connection, restore);
      } catch (SQLException e) {
        checkLease(e);
        throw e;
      }
    }
    endWork();
    if (lease != null) {
      lease.hold.admit(lease, identity);
    }
  }

  /**
   * Checks the lock without I/O.
   *
   * @throws LostException if the lock is no longer held, so that the transaction cannot commit
   */
  public void checkLease() {
    if (lease != null && !lease.isValid()) {
      lease.checkFor(identity);
    }
  }

  /**
   * If the lock is lost, throws {@code LostException} with the driver's error as its cause, because
   * the background cancellation or rollback may have produced that error.
   */
  void checkLease(SQLException cause) {
    try {
      checkLease();
    } catch (LostException loss) {
      loss.initCause(cause);
      throw loss;
    }
  }

  private void endWork() {
    rollback.lock();
    cancellation.lock();
    WORKING.remove(this);
    cancellation.unlock();
    rollback.unlock();
  }

  /**
   * Rolls back every unfinished transaction whose lock is lost. Each call cancels and rolls back
   * again, because work that continues can take new row locks.
   */
  static void rollBackLost() {
    for (FencedTransaction transaction : WORKING) {
      if (transaction.lease != null && !transaction.lease.isValid()) {
        Events.execute(transaction::rollBack);
      }
    }
  }

  /**
   * Cancels the running statement and rolls back. Auto-commit stays off, so the work's later
   * statements are in a transaction that never commits.
   */
  void rollBack() {
    if (!rollback.tryLock()) {
      unblockRollback();
      return;
    }
    try {
      if (WORKING.contains(this)) {
        cancelStatement(running);
        if (dialect(connection).equals("sqlite")) {
          // The driver's rollback is two calls, and a statement between them would auto-commit.
          try (Statement statement = connection.createStatement()) {
            statement.executeUpdate("ROLLBACK; BEGIN");
          }
        } else {
          connection.rollback();
        }
      }
    } catch (SQLException e) {
      if ("57014".equals(e.getSQLState()) || "70100".equals(e.getSQLState())) {
        // A cancellation has hit the rollback itself, so the next call retries it.
        return;
      }
      WORKING.remove(this);
      if (!hasEnded()) {
        Events.LOG.log(Level.WARNING, "the fence of " + lease + " could not roll back", e);
      }
    } finally {
      rollback.unlock();
    }
  }

  /** Cancels a statement that started between a cancellation and its rollback, such as a retry. */
  private void unblockRollback() {
    if (!cancellation.tryLock()) {
      return;
    }
    try {
      if (WORKING.contains(this)) {
        // On SQLite, cancelling `running` could interrupt the rollback before its BEGIN.
        cancelStatement(null);
      }
    } finally {
      cancellation.unlock();
    }
  }

  /**
   * Whether the framework has already ended the transaction. Hibernate rolls back and restores
   * auto-commit before the fence is closed.
   */
  private boolean hasEnded() {
    try {
      return connection.getAutoCommit();
    } catch (SQLException e) {
      return false;
    }
  }

  /**
   * Cancels the statement, or if it is null, whichever one the connection is running. JDBC has no
   * method for the latter, but the drivers of PostgreSQL and MariaDB do.
   */
  private void cancelStatement(@Nullable Statement statement) {
    try {
      if (statement != null) {
        statement.cancel();
        return;
      }
      Connection physical = connection.getMetaData().unwrap(DatabaseMetaData.class).getConnection();
      String name = dialect(physical).equals("postgres") ? "cancelQuery" : "cancelCurrentQuery";
      physical.getClass().getMethod(name).invoke(physical);
    } catch (SQLException | ReflectiveOperationException expected) {
      // If the statement cannot be cancelled, the rollback waits for it to end.
    }
  }

  /**
   * Removes the token that was declared to leasehold's triggers from the connection. A failure is
   * only logged, because the transaction may have committed.
   */
  @Override
  public void close() {
    endWork();
    try {
      if (plan.has("reset")) {
        execute(connection, plan.get("reset").text());
      }
    } catch (SQLException e) {
      Events.LOG.log(
          Level.WARNING, "the fence could not withdraw its token from the connection", e);
    }
  }

  /** Runs a statement of the plan, and returns the two marks of each of its rows. */
  private static List<List<Long>> run(Connection connection, Json step) throws SQLException {
    List<List<Long>> marks = new ArrayList<>();
    try (PreparedStatement statement = connection.prepareStatement(step.get("sql").text())) {
      int nth = 0;
      for (Json value : step.get("values").list()) {
        if (value.value() instanceof String text) {
          statement.setString(++nth, text);
        } else {
          statement.setLong(++nth, value.integer());
        }
      }
      if (!step.get("reads").isTrue()) {
        statement.executeUpdate();
        return marks;
      }
      try (ResultSet row = statement.executeQuery()) {
        while (row.next()) {
          marks.add(List.of(row.getLong(1), row.getLong(2)));
        }
      }
    }
    return marks;
  }

  static String dialect(Connection connection) throws SQLException {
    String product = connection.getMetaData().getDatabaseProductName();
    return switch (product) {
      case "PostgreSQL" -> "postgres";
      case "MySQL", "MariaDB" -> "mysql";
      case "SQLite" -> "sqlite";
      default ->
          throw new IllegalArgumentException(
              "there is no fence for " + product + "; use PostgreSQL, MySQL, MariaDB or SQLite");
    };
  }

  static void execute(Connection connection, String sql) throws SQLException {
    try (Statement statement = connection.createStatement()) {
      statement.execute(sql);
    }
  }
}
