package leasehold;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * The fence of a transaction that a framework manages; otherwise use {@link Fence}. Enter it before
 * the first read, call {@link #prepareCommit} before the commit, and close it before the connection
 * returns to its pool. Release the lock last.
 */
public final class FencedTransaction implements AutoCloseable {
  private final Lease lease;
  private final Connection connection;
  private final Json plan;

  private FencedTransaction(Lease lease, Connection connection, Json plan) {
    this.lease = lease;
    this.connection = connection;
    this.plan = plan;
  }

  /**
   * Raises the lease's marks in a table such as {@link Fence#TABLE}. After any exception, roll the
   * transaction back.
   *
   * @throws StaleException if a later holder has entered
   * @throws LostException if the lock is no longer held
   */
  public static FencedTransaction enter(Lease lease, Connection connection, String table)
      throws SQLException {
    if (Arguments.required("the connection", connection).getAutoCommit()) {
      throw new IllegalArgumentException("a fence needs a transaction; turn auto-commit off");
    }
    String dialect = dialect(connection);
    Json message =
        Json.of("op", "sqlFence", "dialect", dialect, "placeholders", List.of("?", "?"))
            .with("restores", true, "table", Arguments.text("the table", table))
            .with("sequencers", Arguments.required("the guard", lease).sequencers());
    Json plan = Calls.run(message);
    List<@Nullable List<Long>> rows = new ArrayList<>();
    try {
      for (Json step : plan.get("steps").list()) {
        rows.add(raise(connection, step));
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
    lease.check();
    if (plan.has("declare")) {
      execute(connection, plan.get("declare").text());
    }
    return new FencedTransaction(lease, connection, plan);
  }

  /**
   * Ends the work. An ORM must have flushed its writes.
   *
   * @throws LostException if the lock is no longer held
   */
  public void prepareCommit() throws SQLException {
    // With several locks, triggers may have raised each mark to the highest token.
    for (Json restore : plan.get("restore").list()) {
      try (PreparedStatement update = connection.prepareStatement(restore.list().get(0).text())) {
        update.setString(1, restore.list().get(1).text());
        update.executeUpdate();
      }
    }
    lease.check();
  }

  /** Notes that the transaction has committed, for {@link LostException#committed}. */
  public void committed() {
    Calls.run(Json.of("op", "committed", "hold", lease.handle));
  }

  /**
   * Withdraws the token from the connection. A failure is only logged, because the transaction may
   * have committed.
   */
  @Override
  public void close() {
    try {
      if (plan.has("reset")) {
        execute(connection, plan.get("reset").text());
      }
    } catch (SQLException e) {
      Events.LOG.log(
          Level.WARNING, "the fence could not withdraw its token from the connection", e);
    }
  }

  /** Reads the marks back, because MariaDB counts a row for a stale token too. */
  private static @Nullable List<Long> raise(Connection connection, Json step) throws SQLException {
    String sql = step.get("update").text();
    try (PreparedStatement update = connection.prepareStatement(sql);
        PreparedStatement select = connection.prepareStatement(step.get("select").text())) {
      update.setString(1, step.get("name").text());
      long parameters = sql.chars().filter(c -> c == '?').count();
      for (int i = 2; i <= parameters; i++) {
        update.setLong(i, step.get("token").integer());
      }
      update.executeUpdate();
      select.setString(1, step.get("name").text());
      try (ResultSet row = select.executeQuery()) {
        return row.next() ? List.of(row.getLong(1), row.getLong(2)) : null;
      }
    }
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
