package leasehold.spring;

import static leasehold.support.Await.until;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.micrometer.core.instrument.Timer;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import io.micrometer.prometheusmetrics.PrometheusMeterRegistry;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.PersistenceContext;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import javax.sql.DataSource;
import leasehold.Client;
import leasehold.Guard;
import leasehold.Leasehold;
import leasehold.LostException;
import leasehold.Metric;
import leasehold.Mutex;
import leasehold.StaleException;
import leasehold.TestEngine;
import leasehold.support.Await;
import leasehold.support.Child;
import leasehold.support.Database;
import leasehold.support.Servers;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.SpringBootVersion;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Import;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** A whole application with JPA and Actuator, whose locks are in its data source. */
class ApplicationTest {
  private static Database database;
  private static ConfigurableApplicationContext context;

  private final Shop shop = context.getBean(Shop.class);
  private final Client client = context.getBean(Client.class);
  private final TransactionTemplate transaction = context.getBean(TransactionTemplate.class);
  private final long id = ThreadLocalRandom.current().nextLong(Long.MAX_VALUE);
  private final Mutex mutex = client.mutex("stock/" + id);

  @BeforeAll
  static void start() throws Exception {
    assertThat(SpringBootVersion.getVersion()).isEqualTo(System.getProperty("boot.version"));
    database = Database.create("postgres");
    database.execute("CREATE TABLE stock (id bigint PRIMARY KEY, sold int)");
    context =
        SpringApplication.run(
            Application.class,
            "--spring.datasource.url=" + database.url(),
            "--spring.datasource.username=" + database.user(),
            "--leasehold.metric-groups=watched");
  }

  @AfterAll
  static void stop() {
    context.close();
  }

  @BeforeEach
  void addStock() throws Exception {
    database.execute("INSERT INTO stock VALUES (" + id + ", 0)");
  }

  private long sold() throws SQLException {
    return database.number("SELECT sold FROM stock WHERE id = " + id);
  }

  @Test
  void theClientFollowsTheMigrations() {
    assertThat(context.getBeanFactory().getBeanDefinition("leaseholdClient").getDependsOn())
        .contains("dataSourceScriptDatabaseInitializer");
  }

  @Test
  void theCommitPrecedesTheRelease() throws Exception {
    for (var sale :
        Stream.generate(() -> Await.inThread(() -> shop.sell(id, () -> 0))).limit(40).toList()) {
      sale.get();
    }
    assertThat(sold()).isEqualTo(40);
  }

  @Test
  void theLockStaysOutsideAReorderedTransaction() {
    Contexts.TESTING
        .withUserConfiguration(Reordered.class)
        .withBean(Plain.class)
        .withBean(
            PlatformTransactionManager.class,
            () -> new DataSourceTransactionManager(context.getBean(DataSource.class)))
        .run(
            other ->
                assertThat(other.getBean(Plain.class).token())
                    .isEqualTo(
                        database.number(
                            "SELECT exclusive_token FROM leasehold_fence WHERE name = 'plain'")));
  }

  @Test
  void aCallersTransactionIsRefusedUnlessThatIsSafe() throws Exception {
    assertThatThrownBy(() -> transaction.execute(status -> shop.sellFenced(id)))
        .hasMessageContaining("joinTransaction");
    shop.sell(id, () -> shop.sellFenced(id));
    transaction.executeWithoutResult(status -> shop.sellApart(id));
    assertThat(sold()).isEqualTo(3);
  }

  @ParameterizedTest
  @ValueSource(booleans = {true, false})
  void aJoinedTransactionKeepsTheLockUntilItEnds(boolean commits) throws Exception {
    transaction.executeWithoutResult(
        status -> {
          shop.sellJoined(id);
          shop.sellJoined(id);
          assertThat(mutex.isLocked()).isTrue();
          if (!commits) {
            status.setRollbackOnly();
          }
        });
    assertThat(mutex.isLocked()).isFalse();
    assertThat(sold()).isEqualTo(commits ? 2 : 0);
  }

  @Test
  void severalLocksPassTheTriggersAndKeepTheirOwnMarks() throws Exception {
    String command = "schema fence --dialect postgres --table account --lock account/{id}";
    database.execute(
        "CREATE TABLE account AS SELECT generate_series(1, 2) AS id, 5 AS balance",
        Child.start(Servers.BUILT.resolve("leasehold"), List.of(command.split(" "))).finish(0));
    Guard guard = shop.transfer(2, 1);
    assertThat(database.number("SELECT balance FROM account WHERE id = 1")).isEqualTo(6);
    for (String name : guard.names()) {
      assertThat(
              database.number(
                  "SELECT exclusive_token FROM leasehold_fence WHERE name = '" + name + "'"))
          .isEqualTo(guard.token(name));
    }
  }

  @Test
  void aStaleTokenIsRefused() throws Exception {
    shop.sellFenced(id);
    database.execute(
        "UPDATE leasehold_fence SET exclusive_token = 9000000000000000 WHERE name = 'stock/"
            + id
            + "'");
    assertThatThrownBy(() -> shop.sellFenced(id)).isInstanceOf(StaleException.class);
    assertThat(sold()).isEqualTo(1);
    assertThat(mutex.isLocked()).isFalse();
  }

  @Test
  void aLostLockRollsBack() throws Exception {
    assertThatThrownBy(
            () ->
                mutex.atMost(Duration.ofSeconds(1)).run(guard -> shop.sell(id, guard.lost()::get)))
        .isInstanceOf(LostException.class);
    assertThat(sold()).isZero();
  }

  @Test
  void aFenceRefusesEntitiesFromBeforeTheLock() {
    var factory = context.getBean(EntityManagerFactory.class);
    try (EntityManager openInView = factory.createEntityManager()) {
      TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(openInView));
      shop.sellFenced(id);
      assertThatThrownBy(() -> shop.sellFenced(id)).hasMessageContaining("open-in-view=false");
    } finally {
      TransactionSynchronizationManager.unbindResource(factory);
    }
  }

  @Test
  void aKeptLockIsGivenUpWhileTheFlushWaitsForTheRivalsRow() throws Exception {
    Mutex brief = mutex.ttl(Duration.ofSeconds(3));
    try (var rival = database.connect()) {
      rival.setAutoCommit(false);
      rival.createStatement().execute("UPDATE stock SET sold = 7 WHERE id = " + id);
      var sale =
          Await.inThread(
              () ->
                  transaction.execute(
                      status -> {
                        try (Guard guard = brief.tryAcquire().orElseThrow()) {
                          guard.check();
                          return context.getBean(EntityManager.class).find(Stock.class, id).sold++;
                        }
                      }));
      Await.claims(client, "stock/" + id, 1);
      mutex.run(guard -> rival.commit());
      assertThatThrownBy(sale::get).hasCauseInstanceOf(LostException.class);
    }
    assertThat(sold()).isEqualTo(7);
  }

  @Test
  void prometheusGetsTheNamesOfTheAlertRules() throws Exception {
    for (int i = 0; i < 3; i++) {
      client.mutex("watched").acquire().close();
    }
    var registry = context.getBean(PrometheusMeterRegistry.class);
    String labels = "{engine=\"postgres\",group=\"watched\"";
    until(
        () ->
            registry
                .scrape()
                .contains(
                    "leasehold_hold_duration_seconds_bucket"
                        + labels
                        + ",outcome=\"released\",le=\"900.0\"} 3"));
    assertThat(registry.scrape())
        .contains(
            Leasehold.metrics().stream()
                .map(metric -> "# TYPE " + metric.name() + " " + metric.type())
                .toList());
    double sum =
        Leasehold.metrics().stream()
            .filter(metric -> metric.labels().values().containsAll(List.of("watched", "released")))
            .mapToDouble(Metric::value)
            .sum();
    Timer timer =
        registry
            .get("leasehold.hold.duration")
            .tags("group", "watched", "outcome", "released")
            .timer();
    until(() -> Math.abs(timer.totalTime(TimeUnit.SECONDS) - sum) < 1e-8);
  }

  @Test
  void theLastHoldsBeforeTheCloseAreCounted() {
    var registry = new SimpleMeterRegistry();
    Contexts.TESTING
        .withPropertyValues("leasehold.metric-groups=last")
        .run(
            other -> {
              other.getBean(Meters.class).bindTo(registry);
              other.getBean(Client.class).mutex("last").run(Guard::check);
            });
    assertThat(
            registry
                .get("leasehold.hold.duration")
                .tags("group", "last", "outcome", "released")
                .timer()
                .count())
        .isOne();
  }

  @Test
  void healthFollowsTheEngine() {
    assertThat(health(context)).startsWith("UP").contains("postgres");
    Contexts.TESTING.run(
        other -> {
          other.getBean(TestEngine.class).makeUnreachable();
          assertThat(health(other)).startsWith("DOWN").contains("unreachable");
        });
  }

  private static String health(ConfigurableApplicationContext application) {
    Object indicator = application.getBean("leaseholdHealthIndicator");
    Class<?> type = indicator.getClass().getInterfaces()[0];
    return ReflectionUtils.invokeMethod(
            ClassUtils.getMethod(type, "health", new Class<?>[0]), indicator)
        .toString();
  }

  @EnableAutoConfiguration
  @Import(Shop.class)
  static class Application {}

  @EnableTransactionManagement(order = 0)
  static class Reordered {}

  static class Plain {
    @Locked(name = "plain", fenced = true)
    @Transactional
    public long token() {
      return Guard.current().token();
    }
  }

  @Entity(name = "account")
  static class Account {
    @Id int id;
    int balance;
  }

  @Entity(name = "stock")
  static class Stock {
    @Id long id;
    int sold;
  }

  @Transactional
  static class Shop {
    @PersistenceContext private EntityManager entities;

    @Locked(
        name = {"account/{from}", "account/{to}"},
        fenced = true)
    public Guard transfer(int from, int to) {
      entities.find(Account.class, from).balance--;
      entities.find(Account.class, to).balance++;
      return Guard.current();
    }

    @Locked("stock/{id}")
    public Object sell(long id, Callable<?> then) throws Exception {
      entities.find(Stock.class, id).sold++;
      return then.call();
    }

    @Locked(name = "stock/{id}", fenced = true)
    public int sellFenced(long id) {
      return entities.find(Stock.class, id).sold++;
    }

    @Locked(name = "stock/{id}", fenced = true, joinTransaction = true)
    public void sellJoined(long id) {
      sellFenced(id);
    }

    @Locked(name = "stock/{id}", fenced = true)
    @Transactional(propagation = Propagation.REQUIRES_NEW)
    public void sellApart(long id) {
      sellFenced(id);
    }
  }
}
