package leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import jakarta.persistence.AttributeConverter;
import jakarta.persistence.Convert;
import jakarta.persistence.Embeddable;
import jakarta.persistence.Embedded;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.EnumType;
import jakarta.persistence.Enumerated;
import jakarta.persistence.Id;
import jakarta.persistence.IdClass;
import jakarta.persistence.ManyToOne;
import java.io.Serializable;
import java.math.BigDecimal;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.locks.Lock;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import javax.sql.DataSource;
import leasehold.Client;
import leasehold.Mutex;
import leasehold.support.Database;
import leasehold.support.Warnings;
import org.hibernate.annotations.DynamicUpdate;
import org.hibernate.annotations.JdbcTypeCode;
import org.hibernate.type.SqlTypes;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.orm.ObjectOptimisticLockingFailureException;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Entities that were loaded before the lock under which they are flushed. */
class EntitiesTest {
  private Database database;
  private EntityManagerFactory factory;
  private EntityManager entities;
  private TransactionTemplate transaction;
  private Mutex mutex;

  @ParameterizedTest
  @ValueSource(strings = {"postgres", "mysql"})
  void onlyARealOverwriteIsRefused(String kind) throws Exception {
    database = Database.create(kind);
    database.execute(
        "CREATE TABLE item (id int PRIMARY KEY, sold int, price numeric(6, 2), seen timestamp(0)"
            + " NULL, code char(8), settings text, width int, counter_id int, kind text, data"
            + " text, weight numeric(6, 2), tags "
            + (kind.equals("postgres") ? "jsonb)" : "json)"),
        "CREATE TABLE line (a int, b int, sold int)",
        "INSERT INTO line VALUES (1, 1, 0)",
        "CREATE TABLE counter (id int PRIMARY KEY, sold int, views int)",
        "INSERT INTO counter VALUES (1, 0, 0), (2, 0, 0)",
        "INSERT INTO item VALUES (1, 0, 1, NULL, 'a', 'dark', 1, 1, 'A', 'x', 1, '[1, 2]')");
    DataSource source = new DriverManagerDataSource(database.url(), database.user(), "");
    var bean = new LocalContainerEntityManagerFactoryBean();
    bean.setDataSource(source);
    bean.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
    bean.setManagedTypes(
        PersistenceManagedTypes.of(
            Item.class.getName(), Counter.class.getName(), Line.class.getName()));
    bean.afterPropertiesSet();
    factory = bean.getObject();
    entities = SharedEntityManagerCreator.createSharedEntityManager(factory);
    try (var warnings = new Warnings()) {
      Contexts.TESTING
          .withBean(EntityManagerFactory.class, () -> factory)
          .withBean(JpaTransactionManager.class, () -> new JpaTransactionManager(factory))
          .run(
              context -> {
                transaction = new TransactionTemplate(context.getBean(JpaTransactionManager.class));
                mutex = context.getBean(Client.class).mutex("a");
                changedColumnsAreRefused();
                // MySQL's default isolation would refuse the lock itself.
                transaction.setIsolationLevel(TransactionDefinition.ISOLATION_READ_COMMITTED);
                anEarlierReadInTheTransactionIsRefused(1);
                anEarlierReadInTheTransactionIsRefused(2);
                otherChangesPass();
                roundedValuesPass();
              });
      assertThat(warnings.count("not checked")).isZero();
    }
  }

  private void changedColumnsAreRefused() throws Exception {
    for (String change :
        List.of(
            "sold = sold + 1",
            "price = 1.01",
            "settings = 'light'",
            "width = 2",
            "weight = 1.01",
            "tags = '[2, 1]'",
            "counter_id = 2",
            "counter_id = NULL",
            "kind = 'B'")) {
      assertThatThrownBy(
              () -> request(Item.class, "UPDATE item SET " + change, item -> item.sold++))
          .as(change)
          .isInstanceOf(ObjectOptimisticLockingFailureException.class)
          .hasMessageContaining("newer values of [")
          .hasMessageContaining(change.split("[ _]")[0] + "]");
    }
    assertThat(database.number("SELECT sold FROM item")).isOne();
    assertThatThrownBy(() -> request(Line.class, "UPDATE line SET sold = 5", line -> line.sold++))
        .isInstanceOf(ObjectOptimisticLockingFailureException.class);
    assertThatThrownBy(
            () -> request(Counter.class, "UPDATE counter SET sold = 5", counter -> counter.sold++))
        .isInstanceOf(ObjectOptimisticLockingFailureException.class);
  }

  private void anEarlierReadInTheTransactionIsRefused(int entries) {
    Lock lock = mutex.asLock();
    assertThatThrownBy(
            () ->
                transaction.executeWithoutResult(
                    status -> {
                      Counter counter = entities.find(Counter.class, 1);
                      new JdbcTemplate(
                              new DriverManagerDataSource(database.url(), database.user(), ""))
                          .execute("UPDATE counter SET sold = " + (5 + entries));
                      IntStream.range(0, entries).forEach(i -> lock.lock());
                      counter.sold++;
                      IntStream.range(0, entries).forEach(i -> lock.unlock());
                    }))
        .isInstanceOf(ObjectOptimisticLockingFailureException.class);
  }

  private void otherChangesPass() throws Exception {
    request(Line.class, "SELECT 1", line -> line.sold++);
    request(Item.class, "SELECT 1", item -> item.sold++);
    request(Counter.class, "UPDATE counter SET views = 3", counter -> counter.sold++);
    request(Counter.class, "UPDATE counter SET sold = sold + 1", counter -> {});
    request(
        Counter.class,
        "UPDATE counter SET sold = sold + 1",
        counter -> {
          entities.refresh(counter);
          counter.sold++;
        });
    assertThat(database.number("SELECT sold + 100 * views FROM counter WHERE id = 1"))
        .isEqualTo(311);
  }

  private void roundedValuesPass() throws Exception {
    var item = new Item();
    item.id = 2;
    item.price = new BigDecimal("1.005");
    item.seen = Instant.parse("2026-01-01T00:00:00.654321987Z");
    item.code = "b";
    item.weight = 1.0 / 3;
    item.tags = "{\"size\":1,\"a\":[1,2]}";
    try (EntityManager open = factory.createEntityManager()) {
      TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(open));
      transaction.executeWithoutResult(status -> entities.persist(item));
      mutex.run(guard -> transaction.execute(status -> item.sold++));
    } finally {
      TransactionSynchronizationManager.unbindResource(factory);
    }
    assertThat(database.number("SELECT sold FROM item WHERE id = 2")).isOne();
  }

  /** As with open-in-view: loads an entity, lets a rival write, and changes it under the lock. */
  private <T> void request(Class<T> type, String rival, Consumer<T> change) throws Exception {
    try (EntityManager open = factory.createEntityManager()) {
      TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(open));
      T entity = entities.find(type, type == Line.class ? new LineId(1, 1) : 1);
      database.execute(rival);
      mutex.run(guard -> transaction.executeWithoutResult(status -> change.accept(entity)));
    } finally {
      TransactionSynchronizationManager.unbindResource(factory);
    }
  }

  @Entity(name = "item")
  static class Item {
    @Id int id;
    int sold;
    BigDecimal price;
    Instant seen;
    String code;
    double weight;

    @JdbcTypeCode(SqlTypes.JSON)
    String tags;

    @Enumerated(EnumType.STRING)
    Kind kind;

    char[] data;
    @Embedded Size size;
    @ManyToOne Counter counter;

    @Convert(converter = AsText.class)
    StringBuilder settings;
  }

  enum Kind {
    A,
    B
  }

  record LineId(int a, int b) implements Serializable {}

  @Entity(name = "line")
  @IdClass(LineId.class)
  static class Line {
    @Id int a;
    @Id int b;
    int sold;
  }

  @Embeddable
  static class Size {
    Integer width;
  }

  @Entity(name = "counter")
  @DynamicUpdate
  static class Counter {
    @Id int id;
    int sold;
    int views;
  }

  /** Converts a type that has no {@code equals}. */
  public static class AsText implements AttributeConverter<StringBuilder, String> {
    @Override
    public String convertToDatabaseColumn(StringBuilder value) {
      return value == null ? null : value.toString();
    }

    @Override
    public StringBuilder convertToEntityAttribute(String text) {
      return text == null ? null : new StringBuilder(text);
    }
  }
}
