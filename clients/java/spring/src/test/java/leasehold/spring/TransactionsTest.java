package leasehold.spring;

import static leasehold.support.Await.until;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.assertj.core.api.Assertions.catchThrowableOfType;
import static org.springframework.transaction.support.TransactionSynchronization.STATUS_COMMITTED;
import static org.springframework.transaction.support.TransactionSynchronization.STATUS_ROLLED_BACK;

import com.zaxxer.hikari.HikariDataSource;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import leasehold.Client;
import leasehold.Fence;
import leasehold.Guard;
import leasehold.Job;
import leasehold.LostException;
import leasehold.LostException.Progress;
import leasehold.Mutex;
import leasehold.Run;
import leasehold.TestEngine;
import leasehold.support.Await;
import leasehold.support.Database;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;
import org.yaml.snakeyaml.Yaml;

/** The client bean and fenced methods in JDBC transactions. */
class TransactionsTest {
  private static Database database;
  private static HikariDataSource pool;

  private final JdbcTemplate jdbc = new JdbcTemplate(pool);
  private TestEngine engine;
  private Client client;
  private Mutex mutex;
  private Shop shop;

  @BeforeAll
  static void start() throws Exception {
    database = Database.create("postgres");
    database.execute(
        "CREATE TABLE sales (id int)",
        "CREATE TABLE deferred (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)");
    pool = new HikariDataSource();
    pool.setJdbcUrl(database.url());
    pool.setUsername(database.user());
    Fence.jdbc(pool).createTable();
  }

  @AfterAll
  static void stop() {
    pool.close();
  }

  @AfterEach
  void clear() {
    jdbc.execute("DELETE FROM sales; DELETE FROM leasehold_fence");
  }

  private void run(ThrowingCallable test) {
    Contexts.TESTING
        .withUserConfiguration(Managed.class)
        .withBean(Shop.class)
        .withBean(PlatformTransactionManager.class, () -> new DataSourceTransactionManager(pool))
        .run(
            context -> {
              engine = context.getBean(TestEngine.class);
              client = context.getBean(Client.class);
              mutex = client.mutex("a");
              shop = context.getBean(Shop.class);
              test.call();
            });
  }

  private void sell() {
    jdbc.execute("INSERT INTO sales VALUES (1)");
  }

  private long sold() throws SQLException {
    return database.number("SELECT count(*) FROM sales");
  }

  private void lose() {
    engine.makeLost("a");
    engine.restore("a");
  }

  private void loseAndCheck() {
    lose();
    Guard.current().check();
  }

  private static void afterCommit(Runnable action) {
    TransactionSynchronizationManager.registerSynchronization(
        new TransactionSynchronization() {
          @Override
          public void afterCommit() {
            action.run();
          }
        });
  }

  @Test
  void untilCommitHoldsToTheEndAndALossRollsBack() {
    run(
        () -> {
          assertThatThrownBy(mutex.untilCommit()::acquire)
              .hasMessageContaining("needs a transaction");
          shop.plain(
              () -> {
                client.all(List.of("a", "b")).untilCommit().run(guard -> sell());
                assertThat(mutex.isLocked()).isTrue();
                mutex.untilCommit().acquire();
              });
          assertThat(client.inspect("")).isEmpty();
          assertThatThrownBy(
                  () ->
                      shop.plain(
                          () -> {
                            mutex.untilCommit().run(guard -> sell());
                            lose();
                          }))
              .isInstanceOfSatisfying(
                  LostException.class,
                  e -> assertThat(e.progress()).isEqualTo(Progress.ROLLED_BACK));
          assertThat(sold()).isOne();
        });
  }

  @Test
  void aJobUntilCommitFailsWithItsTransactionOrSavepoint() {
    run(
        () -> {
          Job job = client.job("a").onceFor("event").untilCommit();
          ThrowingCallable undone =
              () -> {
                job.run(guard -> sell());
                TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
              };
          shop.plain(undone);
          shop.plain(() -> shop.nested(undone));
          shop.plain(() -> job.run(guard -> sell()));
          assertThat(job.history()).map(Run::succeeded).containsExactly(false, false, true);
          assertThat(sold()).isOne();
        });
  }

  @Test
  void aJobUntilCommitFollowsTheEndOfAContainersTransaction() {
    run(
        () -> {
          Job job = client.job("a").onceFor("event").untilCommit();
          for (int status : List.of(STATUS_ROLLED_BACK, STATUS_COMMITTED)) {
            var container = new InContainer();
            var transaction = container.getTransaction(null);
            job.run(guard -> {});
            container.commit(transaction);
            TransactionSynchronizationUtils.invokeAfterCompletion(container.deferred, status);
          }
          assertThat(job.history()).map(Run::succeeded).containsExactly(false, true);
        });
  }

  /** Takes part in a transaction that ends later, as {@code JtaTransactionManager} does. */
  @SuppressWarnings("serial")
  private static final class InContainer extends DataSourceTransactionManager {
    private List<TransactionSynchronization> deferred;

    InContainer() {
      super(pool);
    }

    @Override
    protected boolean isExistingTransaction(Object transaction) {
      return true;
    }

    @Override
    protected Object doGetTransaction() {
      return this;
    }

    @Override
    protected void registerAfterCompletionWithExistingTransaction(
        Object transaction, List<TransactionSynchronization> synchronizations) {
      deferred = synchronizations;
    }
  }

  @Test
  void aLossAfterACommitIsPartial() {
    run(
        () -> {
          for (ThrowingCallable sale :
              List.<ThrowingCallable>of(
                  () -> shop.apart(() -> afterCommit(this::lose)),
                  () -> shop.plain(() -> shop.apart(() -> afterCommit(this::lose))),
                  () -> shop.plain(() -> mutex.run(guard -> shop.separate(this::lose))),
                  () -> shop.fenced(() -> afterCommit(this::loseAndCheck)),
                  () ->
                      shop.fenced(
                          () ->
                              afterCommit(
                                  () -> {
                                    lose();
                                    mutex.asLock().lock();
                                  })),
                  () -> mutex.run(guard -> shop.plain(this::lose)))) {
            assertProgress(Progress.PARTIAL, sale);
          }
        });
  }

  @Test
  void anEarlierCommitMakesARollbackPartial() {
    run(
        () -> {
          ThrowingCallable lostSale =
              () -> {
                sell();
                lose();
              };
          for (ThrowingCallable sale :
              List.<ThrowingCallable>of(
                  () -> shop.fenced(lostSale),
                  () -> shop.apart(lostSale),
                  () ->
                      shop.plain(
                          () -> {
                            sell();
                            loseAndCheck();
                          }),
                  () ->
                      shop.fenced(
                          () -> {
                            shop.apart(() -> {});
                            lostSale.call();
                          }),
                  () -> {
                    catchThrowable(() -> shop.fenced(lostSale));
                    shop.plain(() -> {});
                  })) {
            assertThatThrownBy(
                    () ->
                        mutex.run(
                            guard -> {
                              shop.apart(() -> {});
                              sale.call();
                            }))
                .isInstanceOfSatisfying(
                    LostException.class, e -> assertThat(e.progress()).isEqualTo(Progress.PARTIAL));
          }
          assertThat(sold()).isZero();
        });
  }

  @Test
  void onlyADatabaseErrorAfterALossBecomesItsCause() {
    run(
        () -> {
          ThrowingCallable failing = () -> jdbc.execute("SELECT 1 / 0");
          assertThatThrownBy(() -> shop.fenced(failing)).isInstanceOf(DataAccessException.class);
          assertThatThrownBy(
                  () ->
                      shop.fenced(
                          () -> {
                            lose();
                            failing.call();
                          }))
              .isInstanceOf(LostException.class)
              .hasCauseInstanceOf(SQLException.class);
          var soldOut = new IllegalStateException("sold out");
          assertThatThrownBy(
                  () ->
                      shop.fenced(
                          () -> {
                            lose();
                            throw soldOut;
                          }))
              .isSameAs(soldOut);
        });
  }

  @Test
  void aFencedMethodCannotEndItsTransaction() {
    run(
        () -> {
          assertThatThrownBy(
                  () ->
                      shop.fenced(
                          () -> {
                            jdbc.execute("COMMIT");
                            sell();
                          }))
              .hasMessageContaining("has ended");
          assertThat(sold()).isZero();
        });
  }

  @Test
  void aHungFencedMethodDoesNotBlockTheNextHolder() {
    run(
        () -> {
          assertThatThrownBy(
                  () ->
                      shop.fenced(
                          () -> {
                            sell();
                            var next =
                                Await.inThread(
                                    () -> {
                                      until(
                                          () ->
                                              database.number(
                                                      "SELECT count(*) FROM pg_stat_activity WHERE"
                                                          + " wait_event = 'PgSleep'")
                                                  > 0);
                                      lose();
                                      return catchThrowable(() -> shop.fenced(this::sell));
                                    });
                            catchThrowable(() -> jdbc.execute("SELECT pg_sleep(600)"));
                            assertThat(next.get()).isNull();
                            catchThrowable(this::sell);
                          }))
              .isInstanceOf(LostException.class);
          assertThat(sold()).isOne();
        });
  }

  /** A step is a word, or a list of a block and its steps; see {@link #play}. */
  @ParameterizedTest
  @CsvSource(
      delimiter = '|',
      textBlock =
          """
          PARTIAL     | [lock, lose]
          PARTIAL     | [bare, lose]
          PARTIAL     | [lock, [fence, write], lose]
          ROLLED_BACK | [lock, [fence, write, lose]]
          ROLLED_BACK | [bare, lose, [fence, write]]
          PARTIAL     | [lock, [fence, write], [fence, write, lose]]
          PARTIAL     | [lock, [plain, write], [fence, write, lose]]
          ROLLED_BACK | [lock, [catch, [fence, write, fail]], [fence, write, lose]]
          ROLLED_BACK | [lock, [catch, [plain, write, fail]], [fence, write, lose]]
          PARTIAL     | [lock, [catch, [fence, write, lose]]]
          PARTIAL     | [lock, [catch, [fence, violate]], [fence, write, lose]]
          PARTIAL     | [lock, [catch, [plain, violate]], [fence, write, lose]]
          PARTIAL     | [lock, [plain, write, lose, check]]
          ROLLED_BACK | [plain, [lock, write, lose]]
          ROLLED_BACK | [other, [fence, [lock, write, lose]]]
          PARTIAL     | [other, [fence, write], [lock, [fence, write, lose]]]
          """)
  void onlyTheRefusalOfTheOnlyTransactionIsRolledBack(Progress expected, String steps) {
    run(
        () -> {
          // The annotation has a fixed name, and needs a block to re-enter.
          for (boolean isAnnotated : List.of(false, !steps.matches(".*(other|bare).*"))) {
            assertThat(lossOf(new Yaml().load(steps), isAnnotated).progress()).isEqualTo(expected);
          }
        });
  }

  private LostException lossOf(Object step, boolean isAnnotated) {
    jdbc.execute("DELETE FROM leasehold_fence");
    return catchThrowableOfType(
        LostException.class, () -> play(List.of(step), null, jdbc, isAnnotated));
  }

  private void play(List<?> steps, Guard guard, JdbcTemplate db, boolean isAnnotated)
      throws Throwable {
    for (Object step : steps) {
      List<?> words = step instanceof List<?> block ? block : List.of(step);
      List<?> inner = words.subList(1, words.size());
      ThrowingCallable body = () -> play(inner, guard, db, isAnnotated);
      switch ((String) words.get(0)) {
        case "lock" -> mutex.run(held -> play(inner, held, db, isAnnotated));
        case "other" -> client.mutex("other").run(held -> play(inner, held, db, isAnnotated));
        case "bare" -> {
          try (Guard held = mutex.acquire()) {
            play(inner, held, db, isAnnotated);
          }
        }
        case "fence" -> {
          if (isAnnotated) {
            shop.fenced(body);
          } else {
            Fence.jdbc(pool)
                .run(
                    guard,
                    connection ->
                        play(
                            inner,
                            guard,
                            new JdbcTemplate(new SingleConnectionDataSource(connection, false)),
                            false));
          }
        }
        case "plain" -> shop.plain(body);
        case "catch" -> assertThatThrownBy(body);
        case "lose" -> lose();
        case "check" -> guard.check();
        case "fail" -> throw new IllegalStateException("sold out");
        case "write" -> db.update("INSERT INTO sales VALUES (?)", 1);
        case "violate" -> db.execute("INSERT INTO deferred VALUES (1), (1)");
        default -> throw new IllegalArgumentException(step.toString());
      }
    }
  }

  @Test
  void progressCoversLockedMethodsReentriesAndStages() {
    run(
        () -> {
          ThrowingCallable lostAfterCommit = () -> shop.apart(() -> afterCommit(this::lose));
          assertProgress(Progress.PARTIAL, lostAfterCommit);
          assertProgress(Progress.ROLLED_BACK, () -> shop.apart(this::lose));
          assertProgress(Progress.ROLLED_BACK, () -> shop.fenced(this::lose));
          assertProgress(Progress.ROLLED_BACK, () -> shop.plain(() -> shop.apart(this::lose)));
          assertProgress(
              Progress.PARTIAL, () -> mutex.run(guard -> shop.plain(() -> shop.apart(this::lose))));
          assertProgress(Progress.PARTIAL, () -> client.job("a").run(guard -> lose()));
          assertProgress(
              Progress.PARTIAL,
              () -> mutex.callAsync(guard -> CompletableFuture.runAsync(this::lose)).join());
        });
  }

  @Test
  void aWriteOutsideATransactionIsNeverReportedAsRolledBack() {
    run(
        () -> {
          assertProgress(
              Progress.PARTIAL,
              () ->
                  mutex.run(
                      guard -> {
                        sell();
                        loseAndCheck();
                      }));
          assertThat(sold()).isOne();
        });
  }

  private static void assertProgress(Progress expected, ThrowingCallable work) {
    assertThat(NestedExceptionUtils.getMostSpecificCause(catchThrowable(work)))
        .isInstanceOfSatisfying(
            LostException.class, e -> assertThat(e.progress()).isEqualTo(expected));
  }

  @EnableTransactionManagement
  static class Managed {}

  @Transactional
  static class Shop {
    public void plain(ThrowingCallable work) throws Throwable {
      work.call();
    }

    @Transactional(propagation = Propagation.REQUIRES_NEW)
    public void separate(ThrowingCallable work) throws Throwable {
      work.call();
    }

    @Transactional(propagation = Propagation.NESTED)
    public void nested(ThrowingCallable work) throws Throwable {
      work.call();
    }

    @Locked("a")
    @Transactional(propagation = Propagation.REQUIRES_NEW)
    public void apart(ThrowingCallable work) throws Throwable {
      work.call();
    }

    @Locked(name = "a", fenced = true)
    public void fenced(ThrowingCallable work) throws Throwable {
      work.call();
    }
  }
}
