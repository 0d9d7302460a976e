package leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.util.concurrent.locks.ReentrantLock;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * Proxies for the connection that the work of a {@link Fence} gets, and for its statements and
 * result sets. None of them can end the transaction, or be used after it has ended.
 */
final class FencedConnection implements AutoCloseable {
  private static final int MYSQL_DEADLOCK = 1213;

  /** The interfaces of a driver's class that a proxy can have, so that casts to them work. */
  private static final ClassValue<Class<?>[]> INTERFACES =
      new ClassValue<>() {
        @Override
        protected Class<?>[] computeValue(Class<?> type) {
          if (type.isInterface() && Modifier.isPublic(type.getModifiers()) && !type.isSealed()) {
            return new Class<?>[] {type};
          }
          return Stream.concat(
                  Stream.of(type.getInterfaces()), Stream.ofNullable(type.getSuperclass()))
              .flatMap(parent -> Stream.of(get(parent)))
              .distinct()
              .toArray(Class<?>[]::new);
        }
      };

  final Connection handle;
  private final Connection connection;
  private final FencedTransaction transaction;
  private final Transaction locks;
  private final FencedWrites writes;
  private final String dialect;

  /**
   * Held during each call, and while the connection is closed to further calls. So another thread
   * cannot send a statement after the fenced transaction has committed.
   */
  private final ReentrantLock calls = new ReentrantLock();

  private boolean isClosed;
  private boolean hasEnded;

  FencedConnection(
      Connection connection, FencedTransaction transaction, Transaction locks, FencedWrites writes)
      throws SQLException {
    this.connection = connection;
    this.transaction = transaction;
    this.locks = locks;
    this.writes = writes;
    dialect = FencedTransaction.dialect(connection);
    writes.begin(connection, dialect, calls);
    handle = (Connection) wrap(Connection.class, connection, null);
  }

  @Override
  public void close() {
    calls.lock();
    isClosed = true;
    calls.unlock();
  }

  /** {@code prepared} is the text of a prepared statement. */
  private Object wrap(Class<?> type, Object target, @Nullable String prepared) {
    InvocationHandler handler =
        (proxy, method, arguments) ->
            switch (method.getName()) {
              case "equals" -> proxy == arguments[0];
              case "hashCode", "toString", "cancel", "cancelQuery", "isClosed" ->
                  forward(target, method, arguments);
              case "close" -> target == connection ? null : forward(target, method, arguments);
              case "getConnection" -> handle;
              case "unwrap" ->
                  ((Class<?>) arguments[0]).isAssignableFrom(type)
                      ? proxy
                      : call(target, prepared, method, arguments);
              default -> call(target, prepared, method, arguments);
            };
    ClassLoader loader = target.getClass().getClassLoader();
    try {
      return Proxy.newProxyInstance(loader, INTERFACES.get(target.getClass()), handler);
    } catch (IllegalArgumentException invisibleInterface) {
      return Proxy.newProxyInstance(loader, new Class<?>[] {type}, handler);
    }
  }

  private @Nullable Object call(
      Object target, @Nullable String prepared, Method method, Object @Nullable [] arguments)
      throws Throwable {
    Object argument = arguments == null ? null : arguments[0];
    String sql = argument instanceof String text ? text : prepared;
    calls.lock();
    try {
      if (isClosed || hasEnded) {
        throw new SQLException(
            "the fence's transaction has ended; finish all queries before the work returns, and do"
                + " not catch an error that rolls back",
            "25000");
      }
      if (endsTransaction(method.getName(), argument)) {
        throw new IllegalStateException(
            "the fence ends its own transaction; return to commit, or throw to roll back, and on"
                + " MySQL run DDL outside it");
      }
      writes.note(method, sql);
      Object result =
          target instanceof Statement statement && method.getName().startsWith("execute")
              ? execute(statement, method, arguments)
              : forward(target, method, arguments);
      if (result instanceof Savepoint savepoint) {
        locks.setSavepoint(savepoint);
      } else if (argument instanceof Savepoint savepoint && method.getName().equals("rollback")) {
        locks.rollBackTo(savepoint);
      } else if (writes.isWatched && sql != null && method.getName().startsWith("execute")) {
        locks.machine.ran(sql, dialect);
      }
      Class<?> type = method.getReturnType();
      boolean reachesConnection =
          Statement.class.isAssignableFrom(type)
              || type == ResultSet.class
              || type == DatabaseMetaData.class;
      return result != null && reachesConnection && type.isInterface()
          ? wrap(type, result, method.getName().startsWith("prepare") ? sql : null)
          : result;
    } catch (SQLException e) {
      if (!isClosed) {
        transaction.checkLease(e);
      }
      throw e;
    } finally {
      calls.unlock();
    }
  }

  private @Nullable Object execute(
      Statement statement, Method method, Object @Nullable [] arguments) throws Throwable {
    transaction.checkLease();
    transaction.running = statement;
    try {
      return forward(statement, method, arguments);
    } catch (SQLException e) {
      hasEnded = dialect.equals("sqlite") ? restartSqlite() : e.getErrorCode() == MYSQL_DEADLOCK;
      throw e;
    } finally {
      transaction.running = null;
    }
  }

  /**
   * Returns whether SQLite has rolled the transaction back after an error, and if so begins a new
   * one. The driver does not notice such a rollback, so later statements would auto-commit.
   */
  private boolean restartSqlite() {
    try {
      FencedTransaction.execute(connection, "BEGIN");
      return true;
    } catch (SQLException stillOpen) {
      return false;
    }
  }

  private boolean endsTransaction(String method, @Nullable Object argument) throws SQLException {
    if (argument instanceof String sql
        && (method.startsWith("execute")
            || method.startsWith("prepare")
            || method.equals("addBatch"))) {
      byte[] text = sql.getBytes(UTF_8);
      byte[] name = dialect.getBytes(UTF_8);
      // Only MySQL has backslash escapes by default, but a session can change that.
      return Native.endsTransaction(text, name, dialect.equals("mysql"))
          && (!sql.contains("\\") || Native.endsTransaction(text, name, hasEscapes()));
    }
    return method.equals("commit")
        || method.equals("rollback") && argument == null
        || method.equals("setAutoCommit") && Boolean.TRUE.equals(argument);
  }

  private boolean hasEscapes() throws SQLException {
    try (Statement statement = connection.createStatement();
        ResultSet row = statement.executeQuery("SELECT length('\\\\')")) {
      return row.next() && row.getInt(1) == 1;
    }
  }

  private static @Nullable Object forward(
      Object target, Method method, Object @Nullable [] arguments) throws Throwable {
    try {
      return method.invoke(target, arguments);
    } catch (InvocationTargetException e) {
      throw e.getCause();
    }
  }
}
