package leasehold.spring;

import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.SimpleConnectionHandle;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/**
 * Keeps a snapshot from before a lock from being used under it. Under REPEATABLE READ, MySQL
 * answers all plain reads from the time of the first, but lets a write replace a newer row.
 */
final class Snapshots {
  private static final boolean HAS_JDBC =
      ClassUtils.isPresent(
          "org.springframework.jdbc.datasource.ConnectionHolder", Locked.class.getClassLoader());

  private static final Set<String> PRODUCTS = Set.of("MySQL", "MariaDB");
  private static final String ACTIVE_TRANSACTION = "25001";

  private Snapshots() {}

  /** Throws if this thread's transaction must not use these newly granted locks. */
  static void admit(List<String> names) {
    if (HAS_JDBC
        && SpringTransactions.state().filter(state -> state.isOpen && !state.isTest).isPresent()
        && !TransactionSynchronizationManager.isCurrentTransactionReadOnly()
        && Jdbc.connections().stream().anyMatch(Snapshots::mayHaveSnapshot)) {
      throw new IllegalStateException(
          "the lock `"
              + String.join("`, `", names)
              + "` was taken after this thread's transaction had begun to use the database, so"
              + " under REPEATABLE READ its reads could miss the previous holder's changes; take"
              + " all locks before the first statement, run the transaction under READ COMMITTED,"
              + " or use endsWithBlock() if the lock does not protect the transaction's data");
    }
  }

  /** Asks only for variables, because a read of any table would itself take the snapshot. */
  private static boolean mayHaveSnapshot(Connection connection) {
    try {
      if (connection.getAutoCommit()) {
        return false;
      }
      DatabaseMetaData server = connection.getMetaData();
      if (!PRODUCTS.contains(server.getDatabaseProductName())
          || connection.getTransactionIsolation() != Connection.TRANSACTION_REPEATABLE_READ) {
        return false;
      }
      try (Statement statement = connection.createStatement()) {
        if (server.getDatabaseProductVersion().contains("MariaDB")) {
          return isSet(statement, "@@in_transaction");
        }
        // MySQL lacks that variable. This changes nothing, but fails once a transaction has begun.
        if (!isSet(statement, "@@transaction_read_only")) {
          statement.execute("SET TRANSACTION READ WRITE");
        }
        return false;
      }
    } catch (SQLException e) {
      // Any other error says nothing about the transaction.
      return ACTIVE_TRANSACTION.equals(e.getSQLState());
    }
  }

  private static boolean isSet(Statement statement, String variable) throws SQLException {
    try (ResultSet row = statement.executeQuery("SELECT " + variable)) {
      return row.next() && row.getBoolean(1);
    }
  }

  /**
   * The code that uses spring-jdbc. It is a separate class, because that dependency is optional.
   */
  private static final class Jdbc {
    /** The connections that the thread's transactions have already taken from their pools. */
    static List<Connection> connections() {
      List<Connection> found = new ArrayList<>();
      for (Object resource : TransactionSynchronizationManager.getResourceMap().values()) {
        // Another kind of handle belongs to an ORM, which may take a connection when it is asked.
        if (resource instanceof ConnectionHolder holder
            && holder.getConnectionHandle() instanceof SimpleConnectionHandle handle) {
          found.add(handle.getConnection());
        }
      }
      if (SpringTransactions.HAS_HIBERNATE) {
        found.addAll(OpenEntityManager.connections());
      }
      // LazyConnectionDataSourceProxy shows in no other way that it has no connection yet.
      found.removeIf(connection -> connection.toString().contains("Lazy Connection proxy"));
      return found;
    }
  }
}
