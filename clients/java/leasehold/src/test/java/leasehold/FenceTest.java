package leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.nio.file.Files;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.List;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import leasehold.LostException.Progress;
import leasehold.support.Await;
import leasehold.support.Child;
import leasehold.support.Database;
import leasehold.support.Servers;
import leasehold.support.Warnings;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.ThrowingConsumer;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.postgresql.PGConnection;
import org.postgresql.PGStatement;
import org.postgresql.jdbc.PgConnection;

@Tag("versions")
class FenceTest extends WithEngine {
  private static void sell(Connection connection) throws SQLException {
    connection.createStatement().execute("INSERT INTO sales VALUES (1)");
  }

  private static Database create(String kind) throws Exception {
    Database database = Database.create(kind);
    database.execute("CREATE TABLE sales (id int)");
    return database;
  }

  /** Runs a statement until it is cancelled. SQLite cannot sleep, so there it returns at once. */
  private static boolean sleep(String kind, Connection connection) throws SQLException {
    String sql = kind.equals("postgres") ? "SELECT pg_sleep(600)" : "SELECT sleep(600)";
    return connection.createStatement().execute(kind.equals("sqlite") ? "SELECT 1" : sql);
  }

  private static void awaitSleeper(String kind, Database database) throws Exception {
    String sleepers =
        kind.equals("postgres")
            ? "pg_stat_activity WHERE wait_event = 'PgSleep'"
            : "information_schema.processlist WHERE state = 'User sleep'";
    Await.until(
        () -> kind.equals("sqlite") || database.number("SELECT count(*) FROM " + sleepers) > 0);
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgres", "mysql", "sqlite"})
  void onlyTheLatestValidHolderCommits(String kind) throws Exception {
    Database database = create(kind);
    Fence fence = Fence.jdbc(database.source());
    String name = "'?🔒";
    Guard old = client.all(List.of("a", name)).acquire();
    assertThatThrownBy(() -> fence.run(old, FenceTest::sell)).hasMessageContaining("createTable");
    fence.createTable();
    fence.run(old, FenceTest::sell);
    assertThatThrownBy(
            () ->
                fence.run(
                    old,
                    connection -> {
                      sell(connection);
                      connection.commit();
                    }))
        .hasMessageContaining("ends its own transaction");
    assertThatThrownBy(
            () ->
                fence.run(
                    old,
                    connection -> {
                      sell(connection);
                      engine.makeLost(name);
                    }))
        .isInstanceOfSatisfying(
            LostException.class, e -> assertThat(e.progress()).isEqualTo(Progress.PARTIAL));
    engine.restore(name);
    Guard next = other.mutex(name).acquire();
    fence.run(next, FenceTest::sell);
    assertThatThrownBy(() -> fence.run(old, FenceTest::sell))
        .isInstanceOfSatisfying(
            StaleException.class,
            e ->
                assertThat(List.of(e.token(), e.seen()))
                    .containsExactly(old.token(name), next.token()));
    assertThatThrownBy(old::close)
        .isInstanceOfSatisfying(
            LostException.class, e -> assertThat(e.progress()).isEqualTo(Progress.PARTIAL));
    engine.makeLost(name);
    assertThatThrownBy(next::close)
        .isInstanceOfSatisfying(
            LostException.class, e -> assertThat(e.progress()).isEqualTo(Progress.PARTIAL));
    assertThat(database.number("SELECT count(*) FROM sales")).isEqualTo(2);
    assertThat(database.number("SELECT exclusive_token FROM leasehold_fence WHERE name = '''?🔒'"))
        .isEqualTo(next.token());
    assertThatThrownBy(() -> fence.run(client.semaphore("s", 2).acquire(), FenceTest::sell))
        .hasMessageContaining("permits");
    assertThatThrownBy(() -> fence.table("a; DROP TABLE sales"))
        .isInstanceOf(IllegalArgumentException.class);
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgres", "mysql"})
  void aReadBeforeTheFenceIsRefused(String kind) throws Exception {
    Database database = create(kind);
    var readsFirst = new AtomicBoolean();
    Fence fence =
        Fence.jdbc(
            Database.source(
                () -> {
                  Connection connection = database.connect();
                  connection.setAutoCommit(false);
                  if (readsFirst.get()) {
                    connection.createStatement().execute("SELECT * FROM sales");
                  }
                  return connection;
                }));
    fence.createTable();
    Guard guard = mutex.acquire();
    fence.run(guard, FenceTest::sell);
    readsFirst.set(true);
    assertThatThrownBy(() -> fence.run(guard, FenceTest::sell)).hasMessageContaining("outermost");
  }

  @ParameterizedTest
  @CsvSource({
    "postgres, END",
    "mysql, EXECUTE IMMEDIATE 'ROLLBACK'",
    "sqlite, INSERT OR ROLLBACK INTO leasehold_fence SELECT * FROM leasehold_fence"
  })
  void theWorkCannotEndOrOutliveTheTransaction(String kind, String hiddenEnd) throws Exception {
    Database database = create(kind);
    Fence fence = Fence.jdbc(database.source());
    fence.createTable();
    Guard guard = mutex.acquire();
    Statement kept =
        fence.call(
            guard,
            connection -> {
              Statement statement = connection.createStatement();
              for (ThrowingCallable end :
                  List.<ThrowingCallable>of(
                      () -> statement.execute("/* now */ commit"),
                      () -> connection.prepareStatement("SELECT 1; ROLLBACK"),
                      () -> connection.unwrap(Connection.class).commit(),
                      () ->
                          statement
                              .executeQuery("SELECT '; COMMIT'")
                              .getStatement()
                              .getConnection()
                              .commit())) {
                assertThatThrownBy(end).hasMessageContaining("ends its own transaction");
              }
              statement.execute("SAVEPOINT mine");
              statement.execute("ROLLBACK TO SAVEPOINT mine");
              return statement;
            });
    assertThatThrownBy(() -> kept.execute("SELECT 1")).hasMessageContaining("has ended");
    assertThatThrownBy(
            () ->
                fence.run(
                    guard,
                    connection -> {
                      Connection hidden =
                          kind.equals("postgres")
                              ? connection.unwrap(PgConnection.class)
                              : connection;
                      catchThrowable(() -> hidden.createStatement().execute(hiddenEnd));
                      sell(connection);
                    }))
        .hasMessageContaining("has ended");
    assertThat(database.number("SELECT count(*) FROM sales")).isZero();
  }

  @Test
  void aTransactionThatItsFrameworkHasEndedCausesNoWarning() throws Exception {
    Database database = create("postgres");
    Fence.jdbc(database.source()).createTable();
    try (var warnings = new Warnings();
        Connection connection = database.connect()) {
      connection.setAutoCommit(false);
      try (var fence = FencedTransaction.enter(mutex.acquire(), connection, Fence.TABLE)) {
        connection.rollback();
        connection.setAutoCommit(true);
        fence.rollBack();
      }
      assertThat(warnings.count("could not roll back")).isZero();
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgres", "mysql", "sqlite"})
  void hungWorkDoesNotBlockTheNextHolder(String kind) throws Exception {
    Database database = create(kind);
    Fence fence =
        Fence.jdbc(
            Database.source(
                () -> {
                  Connection connection = database.connect();
                  if (kind.equals("sqlite")) {
                    FencedTransaction.execute(connection, "PRAGMA busy_timeout = 60000");
                  }
                  return connection;
                }));
    fence.createTable();
    assertThatThrownBy(
            () ->
                fence.run(
                    mutex.acquire(),
                    connection -> {
                      sell(connection);
                      Future<?> next =
                          Await.inThread(
                              () -> {
                                // A server ignores a cancellation that precedes the statement.
                                awaitSleeper(kind, database);
                                engine.makeLost("a");
                                engine.restore("a");
                                fence.run(rival.acquire(), FenceTest::sell);
                                return null;
                              });
                      catchThrowable(() -> sleep(kind, connection));
                      next.get();
                      sell(connection);
                    }))
        .isInstanceOf(LostException.class);
    assertThat(database.number("SELECT count(*) FROM sales")).isOne();
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgres", "mysql"})
  void aStatementThatHangsAfterTheFirstRollbackIsCancelled(String kind) throws Exception {
    Database database = create(kind);
    Fence.jdbc(database.source()).createTable();
    try (Connection connection = database.connect()) {
      connection.setAutoCommit(false);
      try (var fence = FencedTransaction.enter(mutex.acquire(), connection, Fence.TABLE)) {
        fence.rollBack();
        sell(connection);
        Future<?> hung = Await.inThread(() -> catchThrowable(() -> sleep(kind, connection)));
        awaitSleeper(kind, database);
        fence.rollBack();
        hung.get();
      }
      connection.commit();
    }
    assertThat(database.number("SELECT count(*) FROM sales")).isZero();
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgres", "mysql"})
  void aStatementThatOvertakesTheRollbackIsCancelled(String kind) throws Exception {
    Database database = create(kind);
    assertNextHolderEnters(
        database,
        connection -> {
          Await.inThread(() -> sleep(kind, connection));
          awaitSleeper(kind, database);
        });
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgres", "mysql"})
  void aRollbackThatIsCancelledIsRetried(String kind) throws Exception {
    assertNextHolderEnters(
        create(kind),
        connection -> {
          // Without a savepoint, any error would release PostgreSQL's row locks.
          connection.setSavepoint();
          sleep(kind, connection);
        });
  }

  /** Loses a lock inside a fence, whose first call of `rollback` starts with the given action. */
  private void assertNextHolderEnters(Database database, ThrowingConsumer<Connection> action)
      throws Exception {
    Fence fence = Fence.jdbc(database.source());
    fence.createTable();
    try (Connection physical = database.connect()) {
      var isFirst = new AtomicBoolean(true);
      InvocationHandler handler =
          (proxy, method, arguments) -> {
            if (method.getName().equals("rollback") && isFirst.getAndSet(false)) {
              action.accept(physical);
            }
            return method.invoke(physical, arguments);
          };
      var connection =
          (Connection)
              Proxy.newProxyInstance(
                  getClass().getClassLoader(), new Class<?>[] {Connection.class}, handler);
      connection.setAutoCommit(false);
      try (var lost = FencedTransaction.enter(mutex.acquire(), connection, Fence.TABLE)) {
        sell(connection);
        engine.makeLost("a");
        engine.restore("a");
        // The test's timeout cannot interrupt a blocked statement.
        Await.inThread(
                () -> {
                  fence.run(rival.acquire(), FenceTest::sell);
                  return null;
                })
            .get();
        assertThatThrownBy(lost::prepareCommit).isInstanceOf(LostException.class);
      }
      connection.commit();
    }
    assertThat(database.number("SELECT count(*) FROM sales")).isOne();
  }

  @Test
  void theTriggersShareItsMarks() throws Exception {
    Database database = create("postgres");
    database.execute(
        Child.start(
                Servers.BUILT.resolve("leasehold"),
                List.of(
                    "schema fence --dialect postgres --table sales --lock sale/{id}".split(" ")))
            .finish(0));
    Guard guard = client.mutex("sale/1").acquire();
    Fence fence = Fence.jdbc(database.source());
    fence.run(guard, FenceTest::sell);
    database.execute(
        "SET leasehold.token = '" + (guard.token() + 1) + "'", "INSERT INTO sales VALUES (1)");
    assertThatThrownBy(() -> fence.run(guard, FenceTest::sell)).isInstanceOf(StaleException.class);

    // A caller that ignores the refusal of one lock has declared no token for another.
    List<String> holders = List.of("exclusive:1:sale/1", "exclusive:9007199254740991:sale/2");
    try (Connection connection = database.source().getConnection()) {
      connection.setAutoCommit(false);
      assertThatThrownBy(
              () -> FencedTransaction.enter(null, holders, connection, Fence.TABLE, this))
          .isInstanceOf(StaleException.class);
      assertThatThrownBy(() -> sell(connection)).hasMessageContaining("no fencing token");
    }
  }

  @Test
  void theSharedStatementsAreRecognized() throws Exception {
    byte[] table = Files.readAllBytes(Servers.CHECKOUT.resolve("clients/binding/statements.json"));
    for (Json row : JsonParser.parse(table).list()) {
      String sql = row.get("sql").text();
      String dialect = row.get("dialect").text();
      Object found =
          row.has("ends")
              ? Native.endsTransaction(
                  sql.getBytes(UTF_8), dialect.getBytes(UTF_8), dialect.equals("mysql"))
              : FencedWrites.effect(sql, dialect);
      assertThat(found).as(sql).isEqualTo(row.get(row.has("ends") ? "ends" : "effect").value());
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgres", "mysql", "sqlite"})
  void aJobDependsOnTheFenceOnlyIfItHasWrittenThere(String kind) throws Exception {
    Database database = create(kind);
    Fence fence = Fence.jdbc(database.source());
    fence.createTable();
    assertThat(survives(fence, connection -> {})).isTrue();
    assertThat(survives(fence, query("SELECT count(*) FROM sales"))).isTrue();
    assertThat(survives(fence, FenceTest::sell)).isFalse();
    assertThat(survives(fence, query("DELETE FROM sales"))).isFalse();
    if (kind.equals("postgres")) {
      database.execute(
          "CREATE FUNCTION sell() RETURNS void AS 'INSERT INTO sales VALUES (1)' LANGUAGE sql",
          "CREATE FUNCTION total() RETURNS bigint AS 'SELECT count(*) FROM sales' LANGUAGE sql");
      assertThat(survives(fence, query("SELECT total()"))).isTrue();
      assertThat(survives(fence, query("SELECT sell()"))).isFalse();
      assertThat(survives(fence, query("NOTIFY sales"))).isFalse();
      assertThat(survives(fence, connection -> connection.unwrap(PGConnection.class))).isFalse();
    }
    Job undone = client.job("undone");
    try (Guard guard = mutex.acquire()) {
      fence.run(
          guard,
          connection -> {
            var savepoint = connection.setSavepoint();
            undone.run(job -> sell(connection));
            connection.rollback(savepoint);
          });
    }
    assertThat(undone.history()).map(Run::succeeded).containsExactly(false);
  }

  private static Action<Connection, SQLException> query(String sql) {
    return connection -> connection.prepareStatement(sql).execute();
  }

  /** Whether a job with this work counts as done, although the fence around it rolls back. */
  private boolean survives(Fence fence, Action<Connection, SQLException> work) throws Exception {
    Job job = client.job(Servers.unique());
    var failure = new IllegalStateException("sold out");
    try (Guard guard = mutex.acquire()) {
      Action<Connection, Exception> order =
          connection -> {
            sell(connection);
            job.run(held -> work.accept(connection));
            throw failure;
          };
      assertThatThrownBy(() -> fence.run(guard, order)).isSameAs(failure);
    }
    return job.history().get(0).succeeded();
  }

  @Test
  void theDriversInterfacesWork() throws Exception {
    Fence fence = Fence.jdbc(create("postgres").source());
    fence.createTable();
    fence.run(
        mutex.acquire(),
        connection -> {
          var statement = (PGStatement) connection.prepareStatement("SELECT 1");
          statement.setPrepareThreshold(7);
          assertThat(statement.getPrepareThreshold()).isEqualTo(7);
          assertThat(((PGConnection) connection).getBackendPID()).isPositive();
          assertThat(connection.unwrap(PGConnection.class)).isInstanceOf(PgConnection.class);
        });
  }

  @ParameterizedTest
  @CsvSource(
      delimiter = '|',
      value = {
        "postgres | SET standard_conforming_strings = off | SELECT 'a\\'; commit'",
        "mysql | SET sql_mode = NO_BACKSLASH_ESCAPES | SELECT 'a\\', '; commit'"
      })
  void textFollowsTheSessionsEscapes(String kind, String setting, String query) throws Exception {
    Fence fence = Fence.jdbc(create(kind).source());
    fence.createTable();
    fence.run(
        mutex.acquire(),
        connection -> {
          Statement statement = connection.createStatement();
          assertThatThrownBy(() -> statement.execute(query)).hasMessageContaining("ends its own");
          statement.execute(setting);
          assertThat(statement.execute(query)).isTrue();
        });
  }

  @Test
  void aCancelledStatementIsTheCauseOfTheLoss() throws Exception {
    Database database = create("postgres");
    Fence fence = Fence.jdbc(database.source());
    fence.createTable();
    Future<Throwable> work =
        Await.inThread(
            () ->
                catchThrowable(
                    () -> fence.run(mutex.acquire(), connection -> sleep("postgres", connection))));
    awaitSleeper("postgres", database);
    engine.makeLost("a");
    assertThat(work.get()).isInstanceOf(LostException.class).hasCauseInstanceOf(SQLException.class);
  }
}
