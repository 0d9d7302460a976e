package leasehold.spring;

import static leasehold.support.Await.inThread;
import static leasehold.support.Await.until;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import com.zaxxer.hikari.HikariDataSource;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.Future;
import java.util.concurrent.locks.Lock;
import java.util.stream.Stream;
import leasehold.Client;
import leasehold.Fence;
import leasehold.Guard;
import leasehold.Job;
import leasehold.LostException;
import leasehold.LostException.Progress;
import leasehold.Mutex;
import leasehold.Run;
import leasehold.TestEngine;
import leasehold.spring.TransactionsTest.Shop;
import leasehold.support.Database;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.test.annotation.DirtiesContext;
import org.springframework.test.context.ContextConfiguration;
import org.springframework.test.context.TestContextManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Locks whose blocks end inside a transaction. */
class KeptLocksTest {
  private static final Duration TTL = Duration.ofSeconds(2);

  private static Database database;
  private static HikariDataSource pool;
  private static TestContextManager tests;
  private static ApplicationContext context;

  private final JdbcTemplate jdbc = new JdbcTemplate(pool);
  private final TestEngine engine = context.getBean(TestEngine.class);
  private final Client client = engine.connect();
  private final Client other = engine.connect();
  private final Mutex mutex = client.mutex("a");
  private final Shop shop = context.getBean(Shop.class);

  @BeforeAll
  static void start() throws Exception {
    database = Database.create("postgres");
    database.execute("CREATE TABLE stock AS SELECT 0 AS sold");
    pool = new HikariDataSource();
    pool.setJdbcUrl(database.url());
    pool.setUsername(database.user());
    tests = new TestContextManager(Wrapped.class);
    context = tests.getTestContext().getApplicationContext();
    Fence.jdbc(pool).createTable();
  }

  @AfterAll
  static void stop() throws Exception {
    tests.afterTestClass();
    pool.close();
  }

  @AfterEach
  void clear() {
    assertThat(other.inspect("")).isEmpty();
    jdbc.execute("UPDATE stock SET sold = 0");
    client.close();
    other.close();
  }

  private int sold() {
    return jdbc.queryForObject("SELECT sold FROM stock", Integer.class);
  }

  private void sell(Guard guard) {
    jdbc.update("UPDATE stock SET sold = ?", sold() + 1);
  }

  private boolean isLocked(String name) {
    return other.mutex(name).isLocked();
  }

  private static void rollBack() {
    TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
  }

  private Future<Throwable> inTransaction(ThrowingCallable work) {
    return inThread(() -> catchThrowable(() -> shop.plain(work)));
  }

  @Test
  void everySaleCounts() throws Exception {
    for (var sale :
        Stream.generate(() -> inTransaction(() -> mutex.run(this::sell))).limit(40).toList()) {
      assertThat(sale.get()).isNull();
    }
    assertThat(sold()).isEqualTo(40);
  }

  @Test
  void everyEndOfABlockKeepsTheLock() throws Throwable {
    Lock view = mutex.asLock();
    for (ThrowingCallable block :
        List.<ThrowingCallable>of(
            () -> mutex.acquire().close(),
            () -> mutex.acquire().closeAsync().join(),
            () -> inThread(mutex.acquire()::closeAsync).get().join(),
            () -> mutex.call(guard -> CompletableFuture.runAsync(guard::check)).join(),
            () -> catchThrowable(() -> mutex.run(guard -> guard.token("missing"))),
            () -> client.rwLock("a").write().run(this::sell),
            () -> {
              view.lock();
              view.unlock();
              assertThat(mutex.isHeldByCurrentThread()).isFalse();
            })) {
      shop.plain(
          () -> {
            block.call();
            assertThat(isLocked("a")).isTrue();
            block.call();
          });
      assertThat(isLocked("a")).isFalse();
    }
  }

  @Test
  void sharedLocksTheOptionAndReadOnlyTransactionsKeepNothing() throws Throwable {
    shop.plain(
        () -> {
          client.rwLock("a").read().run(Guard::check);
          client.semaphore("b", 1).run(Guard::check);
          client.mutex("c").endsWithBlock().run(Guard::check);
          client.job("d").endsWithBlock().run(Guard::check);
          context.getBean(Throttle.class).brief();
          shop.apart(() -> {});
          assertThat(other.inspect("")).isEmpty();
        });
    var reading = new TransactionTemplate(context.getBean(PlatformTransactionManager.class));
    reading.setReadOnly(true);
    reading.executeWithoutResult(
        status -> {
          mutex.tryAcquire().orElseThrow().close();
          assertThat(isLocked("a")).isFalse();
        });
  }

  @Test
  void aManagerThatIsNoBeanAndAFenceKeepLocksToo() throws Exception {
    new TransactionTemplate(new DataSourceTransactionManager(pool))
        .executeWithoutResult(
            status -> {
              mutex.tryAcquire().orElseThrow().close();
              assertThat(isLocked("a")).isTrue();
            });
    try (Guard outer = client.mutex("outer").acquire()) {
      Fence.jdbc(pool)
          .run(
              outer,
              connection -> {
                mutex.run(Guard::check);
                assertThat(isLocked("a")).isTrue();
                mutex.run(Guard::check);
              });
    }
  }

  @Test
  void aPoolsMemberIsKeptAndTakenAgain() throws Throwable {
    var accounts = client.pool("accounts", List.of("x", "y"));
    shop.plain(
        () -> {
          String first = accounts.call(Guard::member);
          assertThat(isLocked("accounts/" + first)).isTrue();
          for (int i = 0; i < 3; i++) {
            accounts.run(
                guard -> {
                  assertThat(guard.member()).isIn("x", "y");
                  assertThat(guard.name()).isEqualTo("accounts/" + guard.member());
                  accounts.run(
                      inner -> {
                        assertThat(inner.member()).isNotEqualTo(guard.member());
                        assertThat(accounts.tryAcquire()).isEmpty();
                      });
                });
          }
          assertThat(other.inspect("")).hasSize(2);
        });
  }

  @Test
  void anotherManagersTransactionDoesNotSuspendTheOuterOne() throws Throwable {
    var second =
        new TransactionTemplate(new DataSourceTransactionManager(new DelegatingDataSource(pool)));
    Runnable sale =
        () ->
            second.executeWithoutResult(
                status -> {
                  try (Guard guard = mutex.tryAcquire().orElseThrow()) {
                    sell(guard);
                  }
                });
    shop.plain(
        () -> {
          shop.separate(sale::run);
          assertThat(isLocked("a")).isFalse();
          sale.run();
          assertThat(isLocked("a")).isTrue();
          sale.run();
        });
    assertThat(sold()).isEqualTo(3);
  }

  @Test
  void aJobWhoseWorkReentersItsLockStillWaitsForTheCommit() throws Throwable {
    Job job = client.job("import").onceFor("monday");
    shop.plain(
        () -> {
          job.run(guard -> client.mutex("import").reentrant().run(this::sell));
          rollBack();
        });
    assertThat(job.history()).map(Run::succeeded).containsExactly(false);
  }

  @Test
  void aTransactionInsideAJobDoesNotDecideItsResult() throws Throwable {
    Job job = client.job("a").onceFor("monday");
    job.run(
        guard ->
            shop.plain(
                () -> {
                  mutex.untilCommit().run(this::sell);
                  rollBack();
                }));
    assertThat(job.history()).map(Run::succeeded).containsExactly(true);
  }

  @Test
  void theLossOfAReenteredLockRefusesTheCommit() {
    ThrowingCallable sale =
        () -> {
          mutex.reentrant().run(this::sell);
          engine.makeLost("a");
          engine.restore("a");
        };
    assertThatThrownBy(() -> mutex.run(guard -> shop.plain(sale)))
        .isInstanceOf(LostException.class);
    assertThat(sold()).isZero();
  }

  @Test
  void theTransactionAroundATestKeepsNothing() throws Throwable {
    var test = new Wrapped();
    var method = Wrapped.class.getDeclaredMethod("test");
    tests.beforeTestMethod(test, method);
    try {
      assertThat(TransactionSynchronizationManager.isActualTransactionActive()).isTrue();
      shop.plain(() -> mutex.run(this::sell));
      context.getBean(Throttle.class).plain();
      assertThat(other.inspect("")).isEmpty();
      shop.separate(
          () -> {
            mutex.run(Guard::check);
            assertThat(isLocked("a")).isTrue();
          });
    } finally {
      tests.afterTestMethod(test, method, null);
    }
  }

  @Test
  void overlappingSetsOfLocksAreTakenAgain() throws Throwable {
    shop.plain(
        () -> {
          long token = client.all(List.of("a", "b")).call(guard -> guard.token("b"));
          client.mutex("d").run(Guard::check);
          var three = client.all(List.of("d", "c", "b"));
          three.run(
              guard -> {
                assertThat(guard.names()).containsExactly("d", "c", "b");
                assertThat(guard.token("b")).isEqualTo(token);
                three.reentrant().run(Guard::check);
                assertThatThrownBy(client.mutex("b")::acquire).hasMessageContaining("deadlock");
              });
          three.untilCommit().run(Guard::check);
          try (Guard taken = other.mutex("e").endsWithBlock().acquire()) {
            assertThat(client.all(List.of("a", taken.name())).tryAcquire()).isEmpty();
          }
          assertThat(other.inspect("")).hasSize(4);
        });
  }

  @Test
  void aKeptLockThatIsTakenUntilTheCommitCanBeReentered() throws Throwable {
    shop.plain(
        () -> {
          mutex.run(this::sell);
          client.mutex("b").run(Guard::check);
          var both = client.all(List.of("a", "b")).untilCommit();
          both.run(this::sell);
          both.run(Duration.ZERO, this::sell);
          mutex.reentrant().run(Duration.ZERO, this::sell);
        });
    assertThat(sold()).isEqualTo(4);
  }

  @Test
  void aClosedGuardShowsItsKeptLock() throws Throwable {
    var closed = new CompletableFuture<Guard>();
    shop.plain(
        () -> {
          mutex.run(closed::complete);
          closed.get().check();
          assertThat(closed.get().lost()).isNotDone();
        });
    assertThat(closed.get().isValid()).isFalse();
    assertThat(closed.get().lost()).isCompletedExceptionally();
  }

  @Test
  void aSecondClientTakesAKeptLockOnlyOnTheSameEngine() throws Throwable {
    try (var foreign = new TestEngine();
        Client elsewhere = foreign.connect();
        Guard taken = elsewhere.mutex("a").acquireAsync().get()) {
      shop.plain(
          () -> {
            long token = mutex.call(Guard::token);
            assertThat(other.mutex("a").<Long, Exception>call(TTL, Guard::token)).isEqualTo(token);
            assertThat(elsewhere.mutex(taken.name()).tryAcquire(Duration.ofMillis(50))).isEmpty();
          });
    }
  }

  @Test
  void aKeptLockStillHasOneUserAtATime() throws Throwable {
    shop.plain(
        () -> {
          mutex.run(this::sell);
          try (Guard again = mutex.acquire()) {
            again.check();
            assertThat(mutex.tryAcquire()).isEmpty();
          }
          assertThat(inThread(mutex::tryAcquire).get()).isEmpty();
          shop.separate(
              () -> {
                assertThat(mutex.tryAcquire()).isEmpty();
                assertThatThrownBy(mutex::acquire).hasMessageContaining("suspended transaction");
              });
          try (var own = new TestEngine();
              Client limiter = own.connect()) {
            Mutex daily = limiter.mutex("daily").atLeast(Duration.ofDays(1));
            daily.run(Guard::check);
            assertThat(daily.tryAcquire()).isEmpty();
          }
        });
  }

  @Test
  void callbacksAreCoveredBeforeTheCommitAndFindTheLockFreeAfterIt() throws Throwable {
    shop.plain(
        () ->
            TransactionSynchronizationManager.registerSynchronization(
                new TransactionSynchronization() {
                  @Override
                  public void beforeCommit(boolean readOnly) {
                    mutex.tryAcquire().orElseThrow().close();
                    assertThat(isLocked("a")).isTrue();
                  }

                  @Override
                  public void afterCommit() {
                    other.mutex("a").tryAcquire().orElseThrow().close();
                  }
                }));
  }

  @Test
  void aLossRefusesTheCommit() {
    assertThatThrownBy(
            () ->
                shop.plain(
                    () -> {
                      mutex.run(this::sell);
                      engine.makeLost("a");
                      engine.restore("a");
                    }))
        .isInstanceOfSatisfying(
            LostException.class, e -> assertThat(e.progress()).isEqualTo(Progress.ROLLED_BACK));
    assertThat(sold()).isZero();
  }

  @Test
  void aJobSucceedsOnlyWithTheCommitAndRunsOncePerTransaction() throws Throwable {
    Job job = client.job("sales").onceFor("monday");
    ThrowingCallable undone =
        () -> {
          job.run(this::sell);
          rollBack();
        };
    shop.plain(undone);
    shop.plain(() -> shop.nested(undone));
    shop.plain(
        () -> {
          assertThat(job.run(this::sell)).isEqualTo(Job.Status.RAN);
          assertThat(job.run(this::sell)).isEqualTo(Job.Status.DONE);
          assertThatThrownBy(() -> job.onceFor("tuesday").run(this::sell))
              .hasMessageContaining("one transaction for each run");
          assertThat(job.history()).noneMatch(Run::succeeded);
        });
    assertThat(job.history()).map(Run::succeeded).containsExactly(false, false, true);
    assertThat(sold()).isOne();
  }

  @Test
  void aTransactionThatWaitsForItsRivalGivesTheLockUp() throws Exception {
    Throwable failure =
        inTransaction(
                () -> {
                  mutex.ttl(TTL).run(this::sell);
                  inThread(() -> other.mutex("a").call(Guard::token)).get();
                })
            .get();
    assertThat(failure)
        .hasMessageContainingAll("another caller was waiting", "untilCommit()", "endsWithBlock()")
        .isInstanceOfSatisfying(
            LostException.class, e -> assertThat(e.progress()).isEqualTo(Progress.ROLLED_BACK));
    assertThat(sold()).isZero();
  }

  @Test
  void oppositeOrdersEnd() throws Exception {
    var both = new CyclicBarrier(2);
    var ends =
        Stream.of(List.of("a", "b"), List.of("b", "a"))
            .map(
                names ->
                    inTransaction(
                        () -> {
                          client.mutex(names.get(0)).ttl(TTL).run(Guard::check);
                          both.await();
                          client.mutex(names.get(1)).run(Guard::check);
                        }))
            .toList();
    assertThat(new Throwable[] {ends.get(0).get(), ends.get(1).get()})
        .hasAtLeastOneElementOfType(LostException.class);
  }

  @Test
  void onlyAnUnusedLockWithARivalIsGivenUp() throws Throwable {
    Mutex explicit = client.mutex("explicit").ttl(TTL);
    Mutex outer = client.mutex("outer").ttl(TTL).reentrant();
    var rivals = new CompletableFuture<List<CompletableFuture<Guard>>>();
    outer.run(
        guard ->
            shop.plain(
                () -> {
                  mutex.ttl(TTL).run(this::sell);
                  explicit.untilCommit().run(Guard::check);
                  explicit.reentrant().run(Guard::check);
                  outer.run(Guard::check);
                  rivals.complete(
                      Stream.of("explicit", "outer")
                          .map(name -> other.mutex(name).acquireAsync())
                          .toList());
                  until(outlastChecks()::isDone);
                }));
    assertThat(sold()).isOne();
    rivals.get().forEach(rival -> rival.join().close());
  }

  @Test
  void aTransactionThatKeepsTakingLocksDoesNotGiveWay() throws Throwable {
    var rival = new CompletableFuture<CompletableFuture<Guard>>();
    shop.plain(
        () -> {
          mutex.ttl(TTL).run(this::sell);
          rival.complete(other.mutex("a").callAsync(CompletableFuture::completedFuture));
          Future<?> clock = outlastChecks();
          for (int row = 0; !clock.isDone(); row++) {
            client.mutex("row/" + row).run(guard -> Thread.sleep(100));
          }
        });
    assertThat(sold()).isOne();
    rival.get().join();
  }

  /** Ends when another transaction's lock, with twice the TTL, has given way. */
  private Future<?> outlastChecks() {
    return inTransaction(
        () -> {
          client.mutex("clock").ttl(TTL.multipliedBy(2)).run(Guard::check);
          other.mutex("clock").acquireAsync().get().close();
        });
  }

  @EnableTransactionManagement
  @ImportAutoConfiguration(LeaseholdAutoConfiguration.class)
  @Import({TestEngine.class, Shop.class, Throttle.class})
  static class Application {
    @Bean
    PlatformTransactionManager transactions() {
      return new DataSourceTransactionManager(pool);
    }
  }

  @ContextConfiguration(classes = Application.class)
  @DirtiesContext
  @Transactional
  static class Wrapped {
    void test() {}
  }

  static class Throttle {
    @Locked(name = "throttle", endsWithBlock = true)
    @Transactional
    public void brief() {}

    @Locked("throttle")
    @Transactional
    public void plain() {}
  }
}
