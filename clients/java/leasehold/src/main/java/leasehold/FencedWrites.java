package leasehold;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.util.concurrent.locks.Lock;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * Tells whether a job has written in the transaction of a {@link Fence}. The text of the statements
 * shows most writes, and the server shows those of functions.
 */
final class FencedWrites implements Transaction.Writes {
  /** Null until the work begins. */
  private @Nullable Source source;

  /** Statements are scanned only from the first job on. */
  boolean isWatched;

  /** Whether the work has an object of the driver, which may write unseen, or be busy. */
  private boolean isBypassed;

  private long writes;

  /** {@code calls} is held during each use of the connection, and guards this object's fields. */
  private record Source(Connection connection, String dialect, Lock calls) {
    <T> T exclusively(Supplier<T> work) {
      calls.lock();
      try {
        return work.get();
      } finally {
        calls.unlock();
      }
    }
  }

  void begin(Connection connection, String dialect, Lock calls) {
    source = new Source(connection, dialect, calls);
  }

  /** Notes a call on the connection or on one of its objects, with its statement if it has one. */
  void note(Method method, @Nullable String sql) {
    String name = method.getName();
    isBypassed |=
        name.equals("unwrap") || !method.getDeclaringClass().getPackageName().equals("java.sql");
    if (isWatched && (name.startsWith("execute") ? mayWrite(sql) : changesRow(name))) {
      writes++;
    }
  }

  private static boolean changesRow(String method) {
    return method.equals("insertRow") || method.equals("updateRow") || method.equals("deleteRow");
  }

  private boolean mayWrite(@Nullable String sql) {
    if (sql == null) {
      return true;
    }
    String effect = effect(sql, source.dialect);
    return effect.equals("write") || effect.equals("doubt") && source.dialect.equals("sqlite");
  }

  static String effect(String sql, String dialect) {
    Json question = Json.of("op", "effect", "sql", sql, "dialect", dialect);
    return Calls.run(question.with("hasEscapes", dialect.equals("mysql"))).text();
  }

  @Override
  public BooleanSupplier watch() {
    return source == null ? () -> false : source.exclusively(this::startWatch);
  }

  private BooleanSupplier startWatch() {
    isWatched = true;
    if (isBypassed) {
      return () -> false;
    }
    long before = writes;
    BooleanSupplier server =
        source.dialect.equals("sqlite") ? () -> true : new ServerWrites(source.connection).watch();
    return () -> source.exclusively(() -> !isBypassed && writes == before && server.getAsBoolean());
  }
}
