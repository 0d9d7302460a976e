package leasehold;

import java.lang.reflect.Field;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.BooleanSupplier;
import org.jspecify.annotations.Nullable;

/**
 * Asks PostgreSQL, MySQL or MariaDB what the transaction on a connection has written. Frameworks
 * use this class, and applications do not. A question neither begins the transaction nor fails it.
 */
public final class ServerWrites implements Transaction.Writes {
  /** By user and URL, because one data source can route to several servers. */
  private static final Map<String, Boolean> CAN_TELL = new ConcurrentHashMap<>();

  private final Connection connection;

  /** The connection must have auto-commit off. */
  public ServerWrites(Connection connection) {
    this.connection = connection;
  }

  @Override
  public boolean areNone() {
    return isCertain(
        () -> {
          if (dialect().equals("mysql")) {
            // This fails once the transaction has begun, and MySQL cannot tell more.
            FencedTransaction.execute(connection, "SET TRANSACTION READ WRITE");
            return true;
          }
          return isIdle() || canTell() && ask("hasWritten").equals(List.of(false));
        });
  }

  @Override
  public BooleanSupplier watch() {
    try {
      if (isIdle()) {
        return this::areNone;
      }
      Long before = canTell() ? count() : null;
      return () -> before != null && isCertain(() -> before.equals(count()));
    } catch (SQLException | RuntimeException e) {
      return () -> false;
    }
  }

  private static boolean isCertain(Callable<Boolean> question) {
    try {
      return question.call();
    } catch (Exception e) {
      return false;
    }
  }

  /**
   * Whether PostgreSQL's driver has sent nothing in this transaction. A question would then fix its
   * snapshot, which a later lock needs to be new.
   */
  private boolean isIdle() throws SQLException {
    try {
      Connection physical = physical();
      Object state = physical.getClass().getMethod("getTransactionState").invoke(physical);
      return state.toString().equals("IDLE") && !physical.getAutoCommit();
    } catch (ReflectiveOperationException e) {
      return false;
    }
  }

  /** Whether a COPY is open. PostgreSQL's driver would let a question wait for its end. */
  private boolean isCopying() throws SQLException {
    try {
      Connection physical = physical();
      Object executor = physical.getClass().getMethod("getQueryExecutor").invoke(physical);
      Field copy = executor.getClass().getDeclaredField("lockedFor");
      return copy.trySetAccessible() && copy.get(executor) != null;
    } catch (ReflectiveOperationException e) {
      return false;
    }
  }

  private Connection physical() throws SQLException {
    return connection.getMetaData().unwrap(DatabaseMetaData.class).getConnection();
  }

  private boolean canTell() throws SQLException {
    if (!dialect().equals("postgres") || connection.getAutoCommit()) {
      return dialect().equals("mysql");
    }
    String server = connection.getMetaData().getUserName() + connection.getMetaData().getURL();
    if (!CAN_TELL.containsKey(server)) {
      CAN_TELL.put(server, ask("canTell").equals(List.of(true)));
    }
    return CAN_TELL.get(server);
  }

  private @Nullable Long count() throws SQLException {
    return ask("count").stream()
        .map(value -> Long.valueOf(value.toString()))
        .reduce(Long::sum)
        .orElse(null);
  }

  /** Returns the last column of the answer's rows. */
  private List<Object> ask(String question) throws SQLException {
    String sql =
        Calls.run(Json.of("op", "writeQueries", "dialect", dialect())).get(question).text();
    try (Statement statement = connection.createStatement()) {
      if (dialect().equals("mysql")) {
        return lastColumn(statement.executeQuery(sql));
      }
      if (isCopying()) {
        throw new SQLException("the connection is in the middle of a COPY");
      }
      try {
        // On PostgreSQL an error, such as a timeout, would otherwise abort the transaction.
        statement.execute("SAVEPOINT leasehold_ask; " + sql + "; RELEASE leasehold_ask");
      } catch (SQLException e) {
        statement.execute("ROLLBACK TO leasehold_ask; RELEASE leasehold_ask");
        throw e;
      }
      return statement.getMoreResults() ? lastColumn(statement.getResultSet()) : List.of();
    }
  }

  private static List<Object> lastColumn(ResultSet rows) throws SQLException {
    List<Object> values = new ArrayList<>();
    while (rows.next()) {
      values.add(rows.getObject(rows.getMetaData().getColumnCount()));
    }
    return values;
  }

  private String dialect() throws SQLException {
    return FencedTransaction.dialect(connection);
  }
}
