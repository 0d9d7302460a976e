package leasehold.spring;

import static leasehold.support.Await.inThread;
import static org.assertj.core.api.Assertions.assertThat;

import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.CascadeType;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.FetchType;
import jakarta.persistence.Id;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.OneToMany;
import jakarta.persistence.OrderBy;
import jakarta.persistence.Version;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.stream.Stream;
import javax.sql.DataSource;
import leasehold.Client;
import leasehold.Job;
import leasehold.Mutex;
import leasehold.TestEngine;
import leasehold.support.Database;
import leasehold.support.Servers;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.Primary;
import org.springframework.data.jpa.repository.JpaRepository;
import org.springframework.data.jpa.repository.Query;
import org.springframework.data.jpa.repository.support.JpaRepositoryFactoryBean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * Correct programs, in the shapes that Spring's and Hibernate's guides teach. This class has their
 * application, and the programs that run on every database.
 *
 * <p>Each program runs with {@code endsWithBlock} on all of its locks, and by default. Both runs
 * must have the same result, unless the test's name begins with {@code cost}. A program belongs
 * here only if it is correct when its locks end with their blocks: it either commits inside the
 * block, or locks something other than its transaction's data.
 */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
abstract class OrdinaryTest {
  /** After this time, a program that waits for itself fails. */
  static final Duration WAIT = Duration.ofSeconds(15);

  final AnnotationConfigApplicationContext context = new AnnotationConfigApplicationContext();
  Database database;
  Client locks;
  JdbcTemplate jdbc;
  EntityManager entities;
  Buyers buyers;

  private final String kind;
  private String prefix;

  OrdinaryTest(String kind) {
    this.kind = kind;
  }

  @BeforeAll
  void start() throws Exception {
    database = Database.create(kind);
    database.execute(
        "CREATE TABLE buyer (id int PRIMARY KEY, name text, balance int, page text)",
        "CREATE TABLE purchase (id int PRIMARY KEY, buyer_id int, total int)",
        "CREATE TABLE draft (id int PRIMARY KEY, body text, version int)",
        "CREATE TABLE event (id serial, name varchar(40))",
        "CREATE TABLE tag (name varchar(40) PRIMARY KEY)");
    context.registerBean(Database.class, () -> database);
    context.register(Application.class);
    context.refresh();
    locks = context.getBean(Client.class);
    jdbc = new JdbcTemplate(context.getBean(DataSource.class));
    entities =
        SharedEntityManagerCreator.createSharedEntityManager(
            context.getBean(EntityManagerFactory.class));
    buyers = context.getBean(Buyers.class);
  }

  @AfterAll
  void stop() {
    context.close();
  }

  @BeforeEach
  void reset() {
    prefix = Servers.unique() + "/";
    Stream.of("buyer", "purchase", "draft", "event", "tag")
        .forEach(table -> jdbc.execute("DELETE FROM " + table));
    jdbc.execute("INSERT INTO buyer VALUES (1, 'Ann', 100, 'home'), (2, 'Bob', 100, 'home')");
    jdbc.execute("INSERT INTO purchase VALUES (1, 1, 30), (2, 1, 20), (3, 2, 10)");
    jdbc.execute("INSERT INTO draft VALUES (1, 'first', 1)");
  }

  @InBothModes
  void concurrentCallsOfALockedMethodEachDebitTheBuyer(Mode mode) throws Exception {
    atOnce(4, () -> till(mode).debit(1, 10));
    assertThat(balance()).isEqualTo(60);
  }

  @InBothModes
  void aLockedMethodWithItsOwnTransactionOutlivesItsCallersRollback(Mode mode) {
    transaction(
        status -> {
          log(name(2));
          till(mode).debit(1, 10);
          status.setRollbackOnly();
        });
    assertThat(balance()).isEqualTo(90);
    assertThat(events()).isEmpty();
  }

  @InBothModes
  void workersGetOrCreateARowWithoutAUniqueIndex(Mode mode) throws Exception {
    Body getOrCreate =
        status -> {
          if (events().isEmpty()) {
            log("welcome");
          }
        };
    atOnce(
        3,
        () -> {
          mutex(mode, "welcome").run(WAIT, guard -> transaction(getOrCreate));
          return null;
        });
    assertThat(events()).containsExactly("welcome");
  }

  @InBothModes
  void aTransactionLogsEachCallToALimitedService(Mode mode) {
    transaction(
        status -> {
          for (int id : List.of(1, 2)) {
            mutex(mode, "crm-api").run(WAIT, guard -> log(name(id)));
          }
        });
    assertThat(events()).containsExactly("Ann", "Bob");
  }

  @InBothModes
  void aReadOnlyPageFillsACacheThatAnotherRequestReadsMeanwhile(Mode mode) {
    var cache = new ArrayList<Long>();
    Callable<Long> count =
        () ->
            mutex(mode, "cache")
                .call(
                    WAIT,
                    guard -> {
                      if (cache.isEmpty()) {
                        cache.add(buyers.count());
                      }
                      return cache.get(0);
                    });
    TransactionTemplate readOnly = template(Propagation.REQUIRED);
    readOnly.setReadOnly(true);
    run(
        readOnly,
        status -> {
          assertThat(name(1)).isEqualTo("Ann");
          assertThat(count.call()).isEqualTo(inThread(count).get());
        });
    assertThat(cache).containsExactly(2L);
  }

  @InBothModes
  void aTransactionThatHasWrittenTakesAPermitForAnUpload(Mode mode) {
    var uploads = locks.semaphore(prefix + "uploads", 2);
    transaction(
        status -> {
          log(name(1));
          (mode == Mode.DEFAULT ? uploads : uploads.endsWithBlock())
              .run(WAIT, guard -> log(name(2)));
        });
    assertThat(events()).containsExactly("Ann", "Bob");
  }

  Mutex mutex(Mode mode, String name) {
    return mutex(mode, locks, name);
  }

  Mutex mutex(Mode mode, Client client, String name) {
    Mutex mutex = client.mutex(prefix + name);
    return mode == Mode.DEFAULT ? mutex : mutex.endsWithBlock();
  }

  Job job(Mode mode, String name, String key) {
    Job job = locks.job(prefix + name).onceFor(key);
    return mode == Mode.DEFAULT ? job : job.endsWithBlock();
  }

  private Till till(Mode mode) {
    return context.getBean(mode == Mode.DEFAULT ? "till" : "tillThatEndsWithBlock", Till.class);
  }

  TransactionTemplate template(Propagation propagation) {
    var template = new TransactionTemplate(context.getBean(PlatformTransactionManager.class));
    template.setPropagationBehavior(propagation.value());
    return template;
  }

  void transaction(Body body) {
    run(template(Propagation.REQUIRED), body);
  }

  void newTransaction(Body body) {
    run(template(Propagation.REQUIRES_NEW), body);
  }

  static void run(TransactionTemplate template, Body body) {
    template.executeWithoutResult(
        status -> {
          try {
            body.run(status);
          } catch (RuntimeException unchecked) {
            throw unchecked;
          } catch (Exception checked) {
            throw new AssertionError(checked);
          }
        });
  }

  static void atOnce(int count, Callable<?> work) throws Exception {
    for (var call : Stream.generate(() -> inThread(work)).limit(count).toList()) {
      call.get();
    }
  }

  void log(String event) {
    jdbc.update("INSERT INTO event (name) VALUES (?)", event);
  }

  List<String> events() {
    return jdbc.queryForList("SELECT name FROM event ORDER BY id", String.class);
  }

  String name(int id) {
    return buyers.findById(id).orElseThrow().name;
  }

  int balance() {
    return jdbc.queryForObject("SELECT balance FROM buyer WHERE id = 1", Integer.class);
  }

  enum Mode {
    ENDS_WITH_BLOCK,
    DEFAULT
  }

  @Retention(RetentionPolicy.RUNTIME)
  @ParameterizedTest(name = "{0}")
  @EnumSource(Mode.class)
  @interface InBothModes {}

  interface Body {
    void run(TransactionStatus status) throws Exception;
  }

  @Entity(name = "buyer")
  static class Buyer {
    @Id int id;
    String name;
    int balance;
    String page;

    @OneToMany(mappedBy = "buyer", cascade = CascadeType.ALL)
    @OrderBy("id")
    List<Purchase> purchases = new ArrayList<>();
  }

  @Entity(name = "purchase")
  static class Purchase {
    @Id int id;
    int total;

    @ManyToOne(fetch = FetchType.LAZY)
    Buyer buyer;

    static Purchase of(int id, Buyer buyer, int total) {
      var purchase = new Purchase();
      purchase.id = id;
      purchase.buyer = buyer;
      purchase.total = total;
      return purchase;
    }
  }

  @Entity(name = "draft")
  static class Draft {
    @Id int id;
    String body;
    @Version int version;
  }

  interface Buyers extends JpaRepository<Buyer, Integer> {
    @Query("select b from buyer b order by b.id")
    Stream<Buyer> streamAll();

    @Query("select b from buyer b join fetch b.purchases where b.id = :id")
    Buyer withPurchases(int id);
  }

  static class Till {
    private final Buyers buyers;

    Till(Buyers buyers) {
      this.buyers = buyers;
    }

    @Locked(name = "buyer/{id}", timeout = "15s")
    @Transactional(propagation = Propagation.REQUIRES_NEW)
    public int debit(int id, int amount) {
      return subtract(id, amount);
    }

    int subtract(int id, int amount) {
      return buyers.findById(id).orElseThrow().balance -= amount;
    }
  }

  static class TillThatEndsWithBlock extends Till {
    TillThatEndsWithBlock(Buyers buyers) {
      super(buyers);
    }

    @Override
    @Locked(name = "buyer/{id}", timeout = "15s", endsWithBlock = true)
    @Transactional(propagation = Propagation.REQUIRES_NEW)
    public int debit(int id, int amount) {
      return subtract(id, amount);
    }
  }

  /** An event that carries what its listener does before the commit. */
  record BeforeCommit(Callable<?> reaction) {}

  /** The same after the commit, in a new transaction. */
  record AfterCommit(Callable<?> reaction) {}

  static class Listeners {
    @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
    public void before(BeforeCommit event) throws Exception {
      event.reaction().call();
    }

    @TransactionalEventListener
    @Transactional(propagation = Propagation.REQUIRES_NEW)
    public void after(AfterCommit event) throws Exception {
      event.reaction().call();
    }
  }

  @EnableTransactionManagement
  @ImportAutoConfiguration(LeaseholdAutoConfiguration.class)
  @Import({TestEngine.class, Listeners.class})
  static class Application {
    @Bean
    HikariDataSource dataSource(Database database) {
      var pool = new HikariDataSource();
      pool.setJdbcUrl(database.url());
      pool.setUsername(database.user());
      pool.setMinimumIdle(1);
      return pool;
    }

    @Bean
    LocalContainerEntityManagerFactoryBean entityManagerFactory(DataSource source) {
      var factory = new LocalContainerEntityManagerFactoryBean();
      factory.setDataSource(source);
      factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
      factory.setManagedTypes(
          PersistenceManagedTypes.of(
              Buyer.class.getName(), Purchase.class.getName(), Draft.class.getName()));
      return factory;
    }

    @Bean
    @Primary
    JpaTransactionManager transactionManager(EntityManagerFactory factory) {
      return new JpaTransactionManager(factory);
    }

    @Bean
    JdbcTransactionManager jdbcTransactionManager(DataSource source) {
      return new JdbcTransactionManager(source);
    }

    @Bean
    JpaRepositoryFactoryBean<Buyers, Buyer, Integer> buyers() {
      return new JpaRepositoryFactoryBean<>(Buyers.class);
    }

    @Bean
    Till till(Buyers buyers) {
      return new Till(buyers);
    }

    @Bean
    TillThatEndsWithBlock tillThatEndsWithBlock(Buyers buyers) {
      return new TillThatEndsWithBlock(buyers);
    }
  }
}
