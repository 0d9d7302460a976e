package leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.ElementCollection;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.LockModeType;
import jakarta.persistence.PreUpdate;
import jakarta.persistence.Version;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import javax.sql.DataSource;
import leasehold.Client;
import leasehold.Guard;
import leasehold.Job;
import leasehold.Mutex;
import leasehold.spring.TransactionsTest.Managed;
import leasehold.spring.TransactionsTest.Shop;
import leasehold.support.Database;
import leasehold.support.Servers;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.postgresql.PGConnection;
import org.postgresql.copy.CopyIn;
import org.springframework.context.ApplicationEventPublisher;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** What follows if a transaction has certainly written nothing, or nothing for a job. */
class WritesTest {
  private static final ThrowingCallable NOTHING = () -> {};

  private final HikariDataSource pool = new HikariDataSource();
  private JdbcTemplate jdbc = new JdbcTemplate(pool);
  private EntityManager entities;
  private ApplicationEventPublisher events;
  private Client client;
  private Mutex mutex;
  private Shop shop;

  private final ThrowingCallable read = () -> jdbc.queryForList("SELECT * FROM sales");
  private final ThrowingCallable write = () -> jdbc.update("INSERT INTO sales VALUES (1)");

  @AfterEach
  void close() {
    pool.close();
  }

  private void connect(String kind) throws Exception {
    Database database = Database.create(kind);
    database.execute(
        "CREATE TABLE sales (id int)",
        kind.equals("postgres")
            ? "CREATE FUNCTION sell() RETURNS int AS 'INSERT INTO sales VALUES (1) RETURNING 1'"
                + " LANGUAGE sql"
            : "CREATE FUNCTION sell() RETURNS int BEGIN INSERT INTO sales VALUES (1); RETURN 1;"
                + " END");
    pool.setJdbcUrl(database.url());
    pool.setUsername(database.user());
    pool.setTransactionIsolation("TRANSACTION_READ_COMMITTED");
  }

  private void run(Supplier<PlatformTransactionManager> manager, ThrowingCallable test) {
    Contexts.TESTING
        .withUserConfiguration(Managed.class)
        .withBean(Shop.class)
        .withBean(Mailer.class)
        .withBean(PlatformTransactionManager.class, manager)
        .run(
            context -> {
              events = context;
              client = context.getBean(Client.class);
              mutex = client.mutex("a");
              shop = context.getBean(Shop.class);
              test.call();
              assertThat(client.inspect("")).isEmpty();
            });
  }

  private void withJdbc(String kind, ThrowingCallable test) throws Exception {
    connect(kind);
    run(() -> new DataSourceTransactionManager(pool), test);
  }

  private void withJpa(ThrowingCallable test) throws Exception {
    connect("postgres");
    var bean = new LocalContainerEntityManagerFactoryBean();
    bean.setDataSource(pool);
    bean.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
    bean.setJpaPropertyMap(Map.of("hibernate.hbm2ddl.auto", "create-only"));
    bean.setManagedTypes(PersistenceManagedTypes.of(Cart.class.getName(), Ledger.class.getName()));
    bean.afterPropertiesSet();
    EntityManagerFactory factory = bean.getObject();
    entities = SharedEntityManagerCreator.createSharedEntityManager(factory);
    jdbc.update("INSERT INTO cart (id, sold) VALUES (1, 0)");
    jdbc.update("INSERT INTO ledger (id, version) VALUES (1, 0)");
    run(() -> new JpaTransactionManager(factory), test);
  }

  private Cart cart() {
    return entities.find(Cart.class, 1);
  }

  private static void rollBack() {
    TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
  }

  private static void addCallback() {
    TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {});
  }

  /** Whether a job with this work counts as done, although the transaction around it rolls back. */
  private boolean survives(ThrowingCallable before, ThrowingCallable work) throws Throwable {
    String name = Servers.unique();
    Job job = client.job(name).onceFor("order");
    shop.plain(
        () -> {
          before.call();
          job.run(guard -> work.call());
          assertThat(client.mutex(name).isLocked()).isTrue();
          assertThat(job.run(Guard::check)).isEqualTo(Job.Status.DONE);
          rollBack();
        });
    return job.history().get(0).succeeded();
  }

  /** Whether an inner transaction gets a lock that the outer one has kept for this work. */
  private boolean lends(ThrowingCallable work) throws Throwable {
    List<Guard> borrowed = new ArrayList<>();
    shop.plain(
        () -> {
          mutex.run(guard -> work.call());
          shop.separate(
              () -> {
                mutex.tryAcquire().ifPresent(borrowed::add);
                borrowed.forEach(Guard::close);
                if (borrowed.isEmpty()) {
                  assertThatThrownBy(mutex::acquire)
                      .isInstanceOf(IllegalStateException.class)
                      .hasMessageContainingAll("suspended transaction", "endsWithBlock()");
                }
              });
          assertThat(mutex.isLocked()).isTrue();
          read.call();
          rollBack();
        });
    return !borrowed.isEmpty();
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgres", "mysql"})
  void aJobDependsOnlyOnATransactionInWhichItHasWritten(String kind) throws Exception {
    withJdbc(
        kind,
        () -> {
          for (ThrowingCallable before : List.of(NOTHING, read, write)) {
            assertThat(survives(before, NOTHING)).isTrue();
            assertThat(survives(before, read)).isTrue();
            assertThat(survives(before, () -> shop.separate(write))).isTrue();
            assertThat(survives(before, write)).isFalse();
            assertThat(survives(before, () -> shop.nested(write))).isFalse();
            assertThat(survives(before, () -> jdbc.queryForList("SELECT sell()"))).isFalse();
          }
        });
  }

  @Test
  void aJobBesideARunningCopyDependsOnTheTransaction() throws Exception {
    withJdbc(
        "postgres",
        () -> {
          Job job = client.job("import").onceFor("1");
          shop.plain(
              () -> {
                var driver = DataSourceUtils.getConnection(pool).unwrap(PGConnection.class);
                CopyIn copy = driver.getCopyAPI().copyIn("COPY sales FROM STDIN");
                job.run(guard -> copy.writeToCopy(new byte[] {'1', '\n'}, 0, 2));
                assertThat(copy.endCopy()).isOne();
                rollBack();
              });
          assertThat(job.history().get(0).end()).contains("failed");
        });
  }

  @Test
  void workForTheCommitCountsAsAWrite() throws Exception {
    withJdbc(
        "postgres",
        () -> {
          ThrowingCallable publish = () -> events.publishEvent("sold");
          assertThat(survives(publish, NOTHING)).isTrue();
          assertThat(survives(publish, publish)).isFalse();
          assertThat(survives(WritesTest::addCallback, NOTHING)).isFalse();
          assertThat(survives(() -> mutex.untilCommit().acquire(), NOTHING)).isTrue();
          assertThat(lends(WritesTest::addCallback)).isFalse();
        });
  }

  @Test
  void jobsThatWriteNothingCanShareANameInOneTransaction() throws Exception {
    withJdbc(
        "postgres",
        () ->
            shop.plain(
                () -> {
                  for (String key : List.of("monday", "tuesday")) {
                    assertThat(client.job("mail").onceFor(key).run(guard -> read.call()))
                        .isEqualTo(Job.Status.RAN);
                  }
                  write.call();
                }));
    assertThat(jdbc.queryForList("SELECT * FROM sales")).hasSize(1);
  }

  @Test
  void pendingChangesCountAsWrites() throws Exception {
    withJpa(
        () -> {
          List<ThrowingCallable> changes =
              List.of(
                  () -> cart().sold++,
                  () -> cart().tags.add("gift"),
                  () -> cart().tags = new ArrayList<>(List.of("gift")),
                  () -> entities.persist(new Cart()),
                  () -> entities.find(Ledger.class, 1, LockModeType.OPTIMISTIC_FORCE_INCREMENT),
                  () -> entities.remove(entities.getReference(Cart.class, 1)));
          for (ThrowingCallable change : changes) {
            assertThat(survives(NOTHING, change)).isFalse();
            assertThat(lends(change)).isFalse();
          }
          assertThat(survives(NOTHING, () -> cart().tags.size())).isTrue();
          assertThat(lends(() -> cart().tags.size())).isTrue();
          assertThat(survives(changes.get(0), () -> shop.separate(write))).isTrue();
          assertThat(survives(changes.get(3), () -> shop.separate(write))).isTrue();
          assertThat(survives(changes.get(0), changes.get(0))).isFalse();
          assertThat(Cart.UPDATES).hasValue(0);
        });
  }

  @Test
  void aLenderDoesNotOverwriteWhatItsBorrowerHasWritten() throws Exception {
    withJpa(
        () -> {
          shop.plain(
              () -> {
                mutex.run(guard -> cart());
                shop.separate(() -> mutex.run(guard -> cart().sold++));
                mutex.run(guard -> cart().sold++);
              });
          assertThat(jdbc.queryForObject("SELECT sold FROM cart", Integer.class)).isEqualTo(2);
          Cart.UPDATES.set(0);
        });
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgres", "mysql"})
  void aTransactionThatHasWrittenNothingLendsItsLocks(String kind) throws Exception {
    withJdbc(
        kind,
        () -> {
          assertThat(lends(NOTHING)).isTrue();
          assertThat(lends(read)).isEqualTo(kind.equals("postgres"));
          assertThat(lends(write)).isFalse();
          shop.plain(
              () -> {
                mutex.run(Guard::check);
                shop.apart(write);
                shop.apart(write);
                rollBack();
              });
          assertThat(jdbc.queryForList("SELECT * FROM sales")).hasSize(2);
        });
  }

  @Test
  void aQuestionLeavesTheTransactionAsItWas() throws Exception {
    withJdbc(
        "postgres",
        () -> {
          ThrowingCallable abort = () -> catchThrowable(() -> jdbc.execute("SELECT 1 / 0"));
          assertThat(survives(abort, NOTHING)).isFalse();
          assertThat(survives(read, abort)).isFalse();
          shop.plain(
              () -> {
                client.job("idle").run(Guard::check);
                // This fails after the first query.
                jdbc.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE");
                abort.call();
                client.job("aborted").run(Guard::check);
                assertThatThrownBy(read).isInstanceOf(DataAccessException.class);
                rollBack();
              });
          // A role without these rights makes the questions fail.
          String role = Servers.unique();
          jdbc.execute("CREATE ROLE " + role + "; GRANT ALL ON sales TO " + role);
          jdbc.execute("REVOKE ALL ON ALL FUNCTIONS IN SCHEMA pg_catalog FROM PUBLIC");
          ThrowingCallable restricted = () -> jdbc.execute("SET LOCAL ROLE " + role);
          assertThat(survives(restricted, write)).isFalse();
          assertThat(survives(restricted, NOTHING)).isFalse();
        });
  }

  @Test
  void aLazyConnectionStaysUnfetched() throws Exception {
    connect("postgres");
    DataSource lazy = new LazyConnectionDataSourceProxy(pool);
    jdbc = new JdbcTemplate(lazy);
    run(
        () -> new DataSourceTransactionManager(lazy),
        () -> {
          assertThat(survives(NOTHING, write)).isFalse();
          assertThat(survives(NOTHING, read)).isTrue();
          ThrowingCallable isIdle =
              () -> assertThat(pool.getHikariPoolMXBean().getActiveConnections()).isZero();
          assertThat(survives(NOTHING, isIdle)).isTrue();
        });
  }

  static class Mailer {
    @TransactionalEventListener
    public void send(String event) {}
  }

  @Entity(name = "ledger")
  static class Ledger {
    @Id int id;
    @Version int version;
  }

  @Entity(name = "cart")
  static class Cart {
    static final AtomicInteger UPDATES = new AtomicInteger();

    @Id int id = 2;
    int sold;
    @ElementCollection List<String> tags = new ArrayList<>();

    @PreUpdate
    void count() {
      UPDATES.incrementAndGet();
    }
  }
}
