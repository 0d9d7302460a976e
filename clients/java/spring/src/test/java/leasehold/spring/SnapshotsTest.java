package leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.zaxxer.hikari.HikariDataSource;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import javax.sql.DataSource;
import leasehold.Client;
import leasehold.Lockable;
import leasehold.TestEngine;
import leasehold.support.Database;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Import;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionTemplate;

/** Locks inside a transaction on MySQL, whose first read fixes what all later ones see. */
class SnapshotsTest {
  private final AnnotationConfigApplicationContext context =
      new AnnotationConfigApplicationContext();
  private final HikariDataSource pool = new HikariDataSource();
  private Database database;
  private JdbcTemplate jdbc;
  private TransactionTemplate transaction;
  private Client locks;

  @BeforeEach
  void createTable() throws Exception {
    database = Database.create("mysql");
    database.execute("CREATE TABLE stock (sold int)", "INSERT INTO stock VALUES (0)");
    pool.setJdbcUrl(database.url());
    pool.setUsername(database.user());
    pool.setMinimumIdle(1);
  }

  @AfterEach
  void stop() {
    context.close();
    pool.close();
  }

  private void start(String kind) {
    DataSource source = kind.equals("lazy jdbc") ? new LazyConnectionDataSourceProxy(pool) : pool;
    PlatformTransactionManager manager;
    if (kind.endsWith("jpa")) {
      pool.setAutoCommit(!kind.startsWith("lazy"));
      var factory = new LocalContainerEntityManagerFactoryBean();
      factory.setDataSource(source);
      factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
      factory.setManagedTypes(PersistenceManagedTypes.of());
      factory.setJpaPropertyMap(
          Map.of("hibernate.connection.provider_disables_autocommit", !pool.isAutoCommit()));
      factory.afterPropertiesSet();
      manager = new JpaTransactionManager(factory.getObject());
    } else {
      manager = new JdbcTransactionManager(source);
    }
    jdbc = new JdbcTemplate(source);
    transaction = new TransactionTemplate(manager);
    context.registerBean(PlatformTransactionManager.class, () -> manager);
    context.register(Application.class);
    context.refresh();
    locks = context.getBean(Client.class);
  }

  @ParameterizedTest
  @ValueSource(strings = {"jdbc", "jpa", "lazy jdbc", "lazy jpa"})
  void onlyALockAfterTheFirstStatementIsRefused(String kind) {
    start(kind);
    isRefused(work -> afterARead(() -> run(locks.mutex("a"), work)));
    transaction.executeWithoutResult(
        status -> {
          run(locks.mutex("a"), () -> {});
          if (kind.startsWith("lazy")) {
            assertThat(pool.getHikariPoolMXBean().getActiveConnections()).isZero();
          }
          // The first question has neither begun the transaction nor taken its snapshot.
          run(locks.mutex("b"), () -> {});
          sellElsewhere();
          run(locks.mutex("a"), this::sell);
          run(locks.mutex("a"), this::sell);
        });
    assertThat(sold()).isEqualTo(4);
  }

  @Test
  void aRefusalLeavesTheTransactionAsItWas() {
    start("jdbc");
    transaction.executeWithoutResult(
        status -> {
          sell();
          isRefused(work -> run(locks.mutex("a"), work));
          assertThat(sold()).isOne();
          status.setRollbackOnly();
        });
    assertThat(sold()).isZero();
  }

  @Test
  void readCommittedIsAllowed() {
    start("jpa");
    transaction.setIsolationLevel(TransactionDefinition.ISOLATION_READ_COMMITTED);
    afterARead(() -> run(locks.mutex("a"), this::sell));
    assertThat(sold()).isEqualTo(2);
  }

  @Test
  void aPoolMaySetTheIsolation() {
    pool.setConnectionInitSql("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED");
    start("jdbc");
    afterARead(() -> run(locks.mutex("a"), this::sell));
    assertThat(sold()).isEqualTo(2);
  }

  @Test
  void aReadOnlyConnectionStaysSo() {
    pool.setConnectionInitSql("SET SESSION TRANSACTION READ ONLY");
    start("jdbc");
    assertThatThrownBy(
            () -> transaction.executeWithoutResult(status -> run(locks.mutex("a"), this::sell)))
        .hasStackTraceContaining("READ ONLY");
  }

  @Test
  void locksThatProtectNoWriteOfTheTransactionAreAllowed() {
    start("jdbc");
    afterARead(
        () -> {
          run(locks.mutex("a").endsWithBlock(), () -> {});
          run(locks.semaphore("b", 2), () -> {});
          context.getBean(Till.class).apart(this::sell);
        });
    transaction.setReadOnly(true);
    afterARead(() -> run(locks.mutex("a"), () -> {}));
    assertThat(sold()).isEqualTo(3);
  }

  @Test
  void aMethodMayJoinOnlyATransactionThatHasNotBegun() {
    start("jdbc");
    Till till = context.getBean(Till.class);
    isRefused(work -> afterARead(() -> till.joining(work)));
    till.joining(this::sell);
    transaction.executeWithoutResult(status -> till.joining(this::sell));
    assertThat(sold()).isEqualTo(3);
  }

  @Test
  void theSnapshotCountsInsideATransactionOnAnotherDatabase() throws Exception {
    start("jdbc");
    var other = new DriverManagerDataSource(Database.create("sqlite").url());
    var inner = new TransactionTemplate(new JdbcTransactionManager(other));
    isRefused(
        work -> afterARead(() -> inner.executeWithoutResult(each -> run(locks.mutex("a"), work))));
    inner.executeWithoutResult(
        status -> {
          sold();
          run(locks.mutex("a"), this::sell);
        });
  }

  private void isRefused(Consumer<Runnable> program) {
    List<String> done = new ArrayList<>();
    assertThatThrownBy(() -> program.accept(() -> done.add("work")))
        .isInstanceOf(IllegalStateException.class)
        .hasMessageContainingAll("`a`", "READ COMMITTED", "endsWithBlock()");
    assertThat(done).isEmpty();
    assertThat(locks.mutex("a").isLocked()).isFalse();
  }

  private void afterARead(Runnable rest) {
    transaction.executeWithoutResult(
        status -> {
          sold();
          sellElsewhere();
          rest.run();
        });
  }

  private static void run(Lockable<?> lock, Runnable work) {
    try {
      lock.run(guard -> work.run());
    } catch (InterruptedException e) {
      throw new AssertionError(e);
    }
  }

  private int sold() {
    return jdbc.queryForObject("SELECT sold FROM stock", Integer.class);
  }

  private void sell() {
    jdbc.update("UPDATE stock SET sold = ?", sold() + 1);
  }

  private void sellElsewhere() {
    new JdbcTemplate(new DriverManagerDataSource(database.url(), database.user(), ""))
        .update("UPDATE stock SET sold = sold + 1");
  }

  static class Till {
    @Locked(name = "a")
    @Transactional(propagation = Propagation.REQUIRES_NEW)
    public void apart(Runnable work) {
      work.run();
    }

    @Locked(name = "a", joinTransaction = true)
    @Transactional
    public void joining(Runnable work) {
      work.run();
    }
  }

  @EnableTransactionManagement
  @ImportAutoConfiguration(LeaseholdAutoConfiguration.class)
  @Import({TestEngine.class, Till.class})
  static class Application {}
}
