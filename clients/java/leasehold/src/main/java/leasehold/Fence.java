package leasehold;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;

/**
 * Runs transactions that PostgreSQL, MySQL, MariaDB or SQLite admits only if it has seen no later
 * holder of the lock. The database stores the highest token that it has seen for each lock, called
 * a mark, in the same form as for the fences in other languages. Except on SQLite, the fence also
 * declares the token to leasehold's triggers.
 */
public final class Fence {
  /** The default table of marks. */
  public static final String TABLE = "leasehold_fence";

  private static final String ACTIVE_TRANSACTION = "25001";

  private final DataSource source;
  private final String table;

  private Fence(DataSource source, String table) {
    this.source = source;
    this.table = table;
  }

  /** Returns the fence of the database that has the protected data. */
  public static Fence jdbc(DataSource source) {
    NativeLibrary.start();
    return new Fence(Arguments.required("the data source", source), TABLE);
  }

  /** Returns a copy that keeps its marks in this table, which may have a schema. */
  public Fence table(String name) {
    // This call only validates the name. The rules for it are the same in every dialect.
    schema("postgres", Arguments.text("the table", name));
    return new Fence(source, name);
  }

  /**
   * Creates the table of marks if it is missing. For a migration, {@code leasehold schema fence}
   * prints the statement.
   */
  public void createTable() throws SQLException {
    try (Connection connection = source.getConnection()) {
      String create = schema(FencedTransaction.dialect(connection), table);
      boolean autoCommit = requireIdle(connection);
      connection.setAutoCommit(true);
      try {
        if (!hasTable(connection)) {
          FencedTransaction.execute(connection, create);
        }
      } catch (SQLException e) {
        // Another process may have created it meanwhile.
        if (!hasTable(connection)) {
          throw e;
        }
      } finally {
        connection.setAutoCommit(autoCommit);
      }
    }
  }

  /**
   * Runs the work in a new transaction, and commits it. Read inside the work, because earlier reads
   * may be out of date. Only the connection that is passed to the work is fenced. That connection
   * refuses to commit or roll back, and refuses all queries once the work has ended or the lock is
   * lost. An exclusive lock whose block ends inside the work is kept until the transaction ends.
   *
   * @throws StaleException before the work, if a later holder has entered
   * @throws LostException after a rollback, if the lock was lost before the commit; its cause is
   *     the driver's error, if there was one
   * @throws IllegalStateException if the data source gives a connection that is in a transaction
   */
  public <T extends @Nullable Object, E extends Throwable> T call(
      Lease lease, Work<Connection, T, E> work) throws E, SQLException {
    return transact(lease, Arguments.required("the guard", lease).sequencers(), work);
  }

  /**
   * Like {@link #call(Lease, Work)}, for a worker that has no guard. It passes the holder's {@link
   * Lease#sequencers}, or the {@link Mutex#sequencer} of a reservation. It does not learn of a
   * loss, and is refused once a later holder has entered.
   */
  public <T extends @Nullable Object, E extends Throwable> T call(
      List<String> sequencers, Work<Connection, T, E> work) throws E, SQLException {
    return transact(null, List.copyOf(Arguments.required("the sequencers", sequencers)), work);
  }

  private <T extends @Nullable Object, E extends Throwable> T transact(
      @Nullable Lease lease, List<String> sequencers, Work<Connection, T, E> work)
      throws E, SQLException {
    Arguments.required("the work", work);
    T result = null;
    boolean hasCommitted = false;
    var writes = new FencedWrites();
    var locks = new Transaction(Transaction.Kind.WRITING, () -> true, writes);
    try (Connection connection = source.getConnection()) {
      boolean autoCommit = requireIdle(connection);
      connection.setAutoCommit(false);
      try (var transaction = FencedTransaction.enter(lease, sequencers, connection, table, locks)) {
        transaction.markStart();
        try (var fenced = new FencedConnection(connection, transaction, locks, writes)) {
          result = work.apply(fenced.handle);
        } catch (Exception e) {
          // If the work has unwrapped a driver's object, a loss reaches it as the driver's error.
          if (e instanceof SQLException cause) {
            transaction.checkLease(cause);
          }
          throw e;
        }
        transaction.prepareCommit();
        locks.prepareCommit();
        connection.commit();
        hasCommitted = true;
      } catch (Throwable e) {
        try {
          connection.rollback();
          connection.setAutoCommit(autoCommit);
        } catch (SQLException failure) {
          e.addSuppressed(failure);
        }
        throw e;
      }
      connection.setAutoCommit(autoCommit);
    } catch (SQLException e) {
      if (!hasCommitted) {
        throw e;
      }
      Events.LOG.log(
          Level.WARNING, "the fence has committed, but could not return its connection", e);
    } finally {
      locks.end(hasCommitted);
    }
    return result;
  }

  /** Like {@link #call(Lease, Work)}, without a result. */
  public <E extends Throwable> void run(Lease lease, Action<Connection, E> action)
      throws E, SQLException {
    call(lease, Block.asWork(action));
  }

  /** Like {@link #call(List, Work)}, without a result. */
  public <E extends Throwable> void run(List<String> sequencers, Action<Connection, E> action)
      throws E, SQLException {
    call(sequencers, Block.asWork(action));
  }

  private static String schema(String dialect, String table) {
    return Calls.run(Json.of("op", "fenceSchema", "dialect", dialect, "table", table)).text();
  }

  private boolean hasTable(Connection connection) {
    try {
      FencedTransaction.execute(connection, "SELECT 1 FROM " + table + " WHERE 1 = 0");
      return true;
    } catch (SQLException e) {
      return false;
    }
  }

  /**
   * Throws if the connection is in a transaction, and otherwise returns its auto-commit mode. JDBC
   * cannot ask whether a transaction is open, so this tries an operation that an open one forbids.
   */
  private static boolean requireIdle(Connection connection) throws SQLException {
    if (connection.getAutoCommit()) {
      return true;
    }
    try {
      if (FencedTransaction.dialect(connection).equals("mysql")) {
        FencedTransaction.execute(connection, "SET TRANSACTION READ WRITE");
      } else {
        connection.setReadOnly(false);
      }
      return false;
    } catch (SQLException e) {
      if (ACTIVE_TRANSACTION.equals(e.getSQLState())) {
        throw new IllegalStateException(
            "a fence must be the outermost transaction; commit or roll back first", e);
      }
      throw e;
    }
  }
}
