package leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.AttributeConverter;
import jakarta.persistence.CascadeType;
import jakarta.persistence.Convert;
import jakarta.persistence.Embeddable;
import jakarta.persistence.Embedded;
import jakarta.persistence.EmbeddedId;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.FetchType;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.IdClass;
import jakarta.persistence.Inheritance;
import jakarta.persistence.InheritanceType;
import jakarta.persistence.JoinColumn;
import jakarta.persistence.LockModeType;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.OneToMany;
import jakarta.persistence.PostLoad;
import jakarta.persistence.PreUpdate;
import jakarta.persistence.Transient;
import jakarta.persistence.Tuple;
import jakarta.persistence.TypedQuery;
import jakarta.persistence.Version;
import java.io.Serializable;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.Consumer;
import java.util.function.Supplier;
import java.util.stream.Stream;
import javax.sql.DataSource;
import leasehold.Client;
import leasehold.TestEngine;
import leasehold.support.Database;
import leasehold.support.Warnings;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.hibernate.Hibernate;
import org.hibernate.Interceptor;
import org.hibernate.JDBCException;
import org.hibernate.Session;
import org.hibernate.SessionBuilder;
import org.hibernate.SessionFactory;
import org.hibernate.annotations.NotFound;
import org.hibernate.annotations.NotFoundAction;
import org.hibernate.annotations.SQLRestriction;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.event.internal.DefaultPreLoadEventListener;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.EventType;
import org.hibernate.resource.jdbc.spi.StatementInspector;
import org.hibernate.type.Type;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.data.jpa.repository.EntityGraph;
import org.springframework.data.jpa.repository.JpaRepository;
import org.springframework.data.jpa.repository.support.JpaRepositoryFactoryBean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.orm.ObjectOptimisticLockingFailureException;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Results under a lock that have entities from before it. Each test is an open-in-view request. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class RefreshTest {
  private static final List<String> STATEMENTS = new ArrayList<>();
  private static final String FIRST = "select p from part p where p.id = 1";

  private static SQLException refusal;

  private final AnnotationConfigApplicationContext context =
      new AnnotationConfigApplicationContext();
  private Database database;
  private EntityManagerFactory factory;
  private EntityManager entities;
  private TransactionTemplate transaction;
  private Client locks;
  private Parts parts;
  private Store store;
  private Warnings warnings;

  @BeforeAll
  void start() throws Exception {
    database = Database.create("postgres");
    database.execute(
        "CREATE TABLE part (id int PRIMARY KEY, quantity int, views int, edits int, width int,"
            + " height int, shelf_id int, crate_id int)",
        "CREATE TABLE tool (id int PRIMARY KEY, power int)",
        "CREATE TABLE shelf (id int PRIMARY KEY, label text)",
        "CREATE TABLE crate (id int PRIMARY KEY, version int, label text)",
        "CREATE TABLE slot (x int, y int, used int)",
        "CREATE TABLE bin (x int, y int)",
        "CREATE TABLE secret AS SELECT 1 id, 'cba' word, NULL::int size",
        "CREATE TABLE tag (id int, uses int, shelf_id int, bin_x int, bin_y int)");
    context.registerBean(Database.class, () -> database);
    context.register(Application.class);
    context.refresh();
    factory = context.getBean(EntityManagerFactory.class);
    entities = SharedEntityManagerCreator.createSharedEntityManager(factory);
    transaction = new TransactionTemplate(context.getBean(JpaTransactionManager.class));
    locks = context.getBean(Client.class);
    parts = context.getBean(Parts.class);
    store = context.getBean(Store.class);
  }

  @AfterAll
  void stop() {
    context.close();
  }

  @BeforeEach
  void openView() {
    refusal = null;
    rival(
        "TRUNCATE part, tool, shelf, crate, slot, bin, tag;"
            + "INSERT INTO part VALUES (1, 10, 0, 0, 1, 1, 1, 1), (2, 10, 0, 0, NULL, NULL, 2, 1);"
            + "INSERT INTO tool VALUES (2, 100); INSERT INTO shelf VALUES (1, 'a'), (2, 'b');"
            + "INSERT INTO crate VALUES (1, 1, 'a'); INSERT INTO slot VALUES (1, 1, 0), (1, 2, 0)");
    TransactionSynchronizationManager.bindResource(
        factory, new EntityManagerHolder(factory.createEntityManager()));
    warnings = new Warnings();
  }

  @AfterEach
  void closeView() {
    if (TransactionSynchronizationManager.unbindResourceIfPossible(factory)
        instanceof EntityManagerHolder holder) {
      holder.getEntityManager().close();
    }
    warnings.close();
    assertThat(warnings.count("not checked")).isZero();
  }

  private void takeWarning(String text) {
    assertThat(warnings.count(text)).isOne();
    warnings.close();
    warnings = new Warnings();
  }

  private Map<String, Supplier<Object>> reads() {
    Map<String, Supplier<Object>> reads = new LinkedHashMap<>();
    reads.put("find", () -> part(1));
    reads.put("row lock", () -> entities.find(Part.class, 1, LockModeType.PESSIMISTIC_WRITE));
    reads.put("findById", () -> parts.findById(1).orElseThrow());
    reads.put("criteria", () -> parts.findAllById(List.of(1)).get(0));
    reads.put("derived", () -> parts.findByShelfId(1).get(0));
    reads.put("single", () -> entities.createQuery(FIRST).getSingleResult());
    reads.put("stream", () -> first(entities.createQuery(FIRST, Part.class).getResultStream()));
    reads.put(
        "session",
        () ->
            entities
                .unwrap(Session.class)
                .createSelectionQuery(FIRST, Part.class)
                .uniqueResultOptional()
                .orElseThrow());
    reads.put(
        "native",
        () ->
            entities
                .createNativeQuery("SELECT *, 0 clazz_, 0 power FROM part WHERE id = 1", Part.class)
                .getResultList()
                .get(0));
    String pair = "select p.id, p from part p where p.id = 1";
    reads.put("array", () -> entities.createQuery(pair, Object[].class).getSingleResult()[1]);
    reads.put("tuple", () -> entities.createQuery(pair, Tuple.class).getSingleResult().get(1));
    return reads;
  }

  @Test
  void everyKindOfReadReturnsTheRow() {
    Part part = part(1);
    reads()
        .forEach(
            (kind, read) -> {
              int quantity = sell();
              locked(() -> assertThat(read.get()).as(kind).isSameAs(part));
              assertThat(part.quantity).as(kind).isEqualTo(quantity);
              assertThat(part.doubled).as(kind).isEqualTo(2 * quantity);
            });
    assertThat(STATEMENTS).noneMatch(sql -> sql.startsWith("update"));
  }

  @Test
  void aLockInsideATransactionNeedsNoOpenView() {
    closeView();
    reads()
        .forEach(
            (kind, read) ->
                transaction.executeWithoutResult(
                    status -> {
                      Part part = part(1);
                      int quantity = sell();
                      lock("a", read::get);
                      assertThat(part.quantity).as(kind).isEqualTo(quantity);
                    }));
  }

  @Test
  void aReadOnlyTransactionAndNoTransactionGetTheRow() {
    Part earlier = part(1);
    sell();
    lock("a", () -> assertThat(part(1).quantity).isEqualTo(9));
    assertThat(earlier.quantity).isEqualTo(9);
    closeView();
    var readOnly = new TransactionTemplate(transaction.getTransactionManager());
    readOnly.setReadOnly(true);
    readOnly.executeWithoutResult(
        status -> {
          part(1);
          sell();
          lock("a", () -> assertThat(part(1).quantity).isEqualTo(8));
        });
  }

  @Test
  void subclassesEmbeddedValuesAndCompositeIdsAreRefreshed() {
    Size size = part(1).size;
    Tool tool = (Tool) part(2);
    List<Slot> slots = entities.createQuery("from slot", Slot.class).getResultList();
    rival("UPDATE part SET width = 5; UPDATE tool SET power = 5; UPDATE slot SET used = y");
    locked(parts::findAll);
    locked(() -> entities.createQuery("from slot").getResultList());
    assertThat(part(1).size).isSameAs(size);
    assertThat(List.of(size.width, tool.size.width, tool.power)).containsOnly(5);
    assertThat(slots).allMatch(slot -> slot.used == slot.id.y());
    rival("UPDATE part SET width = NULL, height = NULL");
    locked(() -> assertThat(part(1).size).isNull());
    assertThat(STATEMENTS).noneMatch(sql -> sql.startsWith("update"));
  }

  @Test
  void aProxyAndAChangedForeignKeyAreRefreshed() {
    Part part = part(1);
    Shelf proxy = part.shelf;
    assertThat(proxy.getLabel()).isEqualTo("a");
    rival("UPDATE shelf SET label = label || '!'; UPDATE part SET shelf_id = 2");
    locked(
        () -> {
          assertThat(entities.find(Shelf.class, 1)).isSameAs(proxy);
          part(1);
        });
    assertThat(proxy.getLabel()).isEqualTo("a!");
    assertThat(Hibernate.isInitialized(part.shelf)).isTrue();
    assertThat(part.shelf.getLabel()).isEqualTo("b!");
    rival("UPDATE part SET shelf_id = NULL");
    locked(() -> assertThat(part(1).shelf).isNull());
  }

  @Test
  void associationsThatNeedAJoinAreRefreshed() {
    rival("INSERT INTO bin VALUES (1, 1), (1, 2); INSERT INTO tag VALUES (0, 0, 1, 1, 1)");
    Tag tag = entities.find(Tag.class, 0);
    rival("UPDATE tag SET uses = 1, shelf_id = 9, bin_y = 2");
    locked(() -> assertThat(entities.find(Tag.class, 0)).isSameAs(tag));
    assertThat(List.of(tag.uses, tag.bin.y)).containsExactly(1, 2);
    assertThat(tag.shelf).isNull();
  }

  @Test
  void fetchedAssociationsAreRefreshed() {
    String join = "select p from part p join fetch p.shelf where p.id = 1";
    Shelf shelf = entities.createQuery(join, Part.class).getSingleResult().shelf;
    rival("UPDATE shelf SET label = 'joined'");
    locked(() -> entities.createQuery(join).getResultList());
    assertThat(shelf.getLabel()).isEqualTo("joined");
    rival("UPDATE shelf SET label = 'graph'");
    locked(() -> parts.findWithShelfById(1));
    assertThat(shelf.getLabel()).isEqualTo("graph");
    sell();
    locked(() -> entities.createQuery("from crate c join fetch c.parts").getResultList());
    assertThat(part(1).quantity).isEqualTo(9);
  }

  @Test
  void anEagerReferenceIsRefreshedWithItsOwner() {
    rival("INSERT INTO tag (id, uses, shelf_id) VALUES (1, 0, 1)");
    entities.find(Shelf.class, 1);
    rival("UPDATE shelf SET label = 'new'");
    locked(() -> assertThat(entities.find(Tag.class, 1).shelf.getLabel()).isEqualTo("new"));
  }

  @Test
  void aRowThatAnUpdateHasReachedIsFoundAgain() {
    Shelf shelf = entities.find(Shelf.class, 1);
    rival("UPDATE shelf SET label = 'hidden'");
    locked(
        () -> {
          assertThat(entities.find(Shelf.class, 1)).isNull();
          shelf.label = "restored";
          entities.flush();
          assertThat(entities.find(Shelf.class, 1)).isSameAs(shelf);
        });
  }

  @Test
  void aDeletedRowIsNotFoundAndCanBeCreatedAgain() throws Exception {
    entities.find(Shelf.class, 1);
    rival("DELETE FROM shelf");
    locked(
        () -> {
          assertThat(entities.find(Shelf.class, 1)).isNull();
          var shelf = new Shelf();
          shelf.id = 1;
          entities.persist(shelf);
          assertThat(entities.find(Shelf.class, 1)).isSameAs(shelf);
        });
    assertThat(database.number("SELECT count(*) FROM shelf")).isOne();
  }

  @Test
  void pendingChangesAndVersionedEntitiesStay() throws Exception {
    Shelf shelf = entities.find(Shelf.class, 1);
    Crate crate = entities.find(Crate.class, 1);
    Part part = part(1);
    sell();
    rival("UPDATE crate SET label = 'new', version = 2");
    locked(
        () -> {
          shelf.label = "pending";
          assertThat(part(1).quantity).isEqualTo(9);
          assertThat(entities.find(Shelf.class, 1).label).isEqualTo("pending");
          assertThat(entities.find(Crate.class, 1).label).isEqualTo("a");
        });
    assertThat(part.shelf).isSameAs(shelf);
    assertThat(crate.version).isOne();
    assertThat(database.number("SELECT count(*) FROM shelf WHERE label = 'pending'")).isOne();
  }

  @Test
  void onlyTheFirstResultWithEarlierEntitiesCostsAQuery() {
    rival("INSERT INTO shelf SELECT n, 'c' FROM generate_series(3, 50) n");
    entities.createQuery("from shelf").getResultList();
    Part part = part(1);
    locked(
        () -> {
          assertQueries(0, () -> entities.getReference(Shelf.class, 1).getLabel());
          assertQueries(0, () -> part.shelf.getLabel());
          assertQueries(1, () -> part(1));
          assertQueries(0, () -> part(1));
          TypedQuery<Shelf> all = entities.createQuery("from shelf", Shelf.class);
          assertQueries(2, all::getResultList);
          assertQueries(1, all::getResultList);
          assertQueries(1, () -> entities.find(Slot.class, new Place(1, 1)).used++);
          assertQueries(0, () -> entities.find(Slot.class, new Place(1, 1)));
          assertQueries(1, entities::flush);
        });
    assertQueries(0, () -> part(1));
  }

  @Test
  void anEntityStaysAsItIsWhileTheDriverStreamsAResult() {
    Part part = part(1);
    sell();
    locked(
        () -> {
          // The driver of these tests never refuses a query, so this imitates MySQL's.
          refusal = new SQLException("Streaming result set 1 is still active.");
          assertQueries(1, () -> assertThat(List.of(part(1), part(1))).containsOnly(part));
          refusal = null;
        });
    takeWarning("not checked");
    locked(() -> assertThat(part(1).quantity).isEqualTo(9));
  }

  @Test
  void anEntityWithoutATableStaysAsItIsAndTheTransactionCommits() {
    String sql = "SELECT 1 id, sum(quantity) total FROM part";
    Supplier<Object> report = () -> entities.createNativeQuery(sql, Report.class).getSingleResult();
    Object earlier = report.get();
    lock("a", () -> assertThat(report.get()).isSameAs(earlier));
    locked(
        () -> {
          entities.createNativeQuery("UPDATE part SET quantity = 3").executeUpdate();
          assertThat(report.get()).isSameAs(earlier);
        });
    assertThat(quantity()).isEqualTo(3);
    takeWarning("not checked");
  }

  @Test
  void valuesThatAHookHasDecodedStayDecoded() {
    Consumer<Object[]> decode =
        state -> state[1] = new StringBuilder((String) state[1]).reverse().toString();
    Runnable check =
        () -> {
          assertThat(entities.find(Secret.class, 1).word).isEqualTo("abc");
          locked(() -> assertThat(entities.find(Secret.class, 1).word).isEqualTo("abc"));
        };
    var hibernate = factory.unwrap(SessionFactoryImplementor.class);
    var registry = hibernate.getServiceRegistry().requireService(EventListenerRegistry.class);
    registry.appendListeners(EventType.PRE_LOAD, event -> decode.accept(event.getState()));
    try {
      check.run();
    } finally {
      registry.setListeners(EventType.PRE_LOAD, new DefaultPreLoadEventListener());
    }
    takeWarning("not checked");

    closeView();
    var interceptor =
        new Interceptor() {
          @Override
          public boolean onLoad(
              Object entity, Object id, Object[] state, String[] names, Type[] types) {
            decode.accept(state);
            return true;
          }
        };
    SessionBuilder builder = factory.unwrap(SessionFactory.class).withOptions();
    TransactionSynchronizationManager.bindResource(
        factory, new EntityManagerHolder(builder.interceptor(interceptor).openSession()));
    check.run();
  }

  @Test
  void aConverterNeedNotAcceptNull() {
    rival("UPDATE secret SET size = NULL");
    Secret secret = entities.find(Secret.class, 1);
    rival("UPDATE secret SET size = 1");
    lock("a", () -> assertThat(entities.find(Secret.class, 1).size).isEqualTo("1"));
    secret.size = null;
    locked(() -> secret.size = "2");
    assertThat(rival().queryForObject("SELECT size FROM secret", Integer.class)).isEqualTo(2);
  }

  @Test
  void anArgumentMayWrapADetachedLazyCollection() {
    Crate crate = entities.find(Crate.class, 1);
    entities.detach(crate);
    part(1);
    store.sellOneOf(Collections.unmodifiableList(crate.parts), 1);
    assertThat(quantity()).isEqualTo(9);
  }

  @Test
  void aValueFromBeforeTheRefreshDoesNotOverwriteTheRow() {
    Part part = part(1);
    sell();
    isRefused(
        () ->
            locked(
                () -> {
                  int left = part.quantity - 2;
                  part(1).quantity = left;
                }));
    assertThat(quantity()).isEqualTo(9);
  }

  @Test
  void otherColumnsAndAnExplicitRefreshPass() {
    part(1);
    sell();
    locked(() -> part(1).views++);
    sell();
    locked(
        () -> {
          entities.refresh(part(1));
          part(1).quantity--;
        });
    assertThat(quantity()).isEqualTo(7);
  }

  @Test
  void anEntityWithARowLockIsNotRefused() {
    part(1);
    sell();
    locked(
        () -> {
          entities.find(Part.class, 1, LockModeType.PESSIMISTIC_WRITE).quantity--;
          entities.flush();
          part(1).quantity--;
        });
    assertThat(quantity()).isEqualTo(7);
  }

  @Test
  void aMethodWithSimpleArgumentsUpdatesWhatItFinds() {
    part(1);
    sell();
    store.sell(new Order(List.of(1)));
    sell();
    // The other part does not lead to the first.
    store.sellAfter(2, 1);
    assertThat(quantity()).isEqualTo(6);
  }

  @Test
  void aMethodThatCanHaveSeenTheOldValueIsRefused() {
    Part part = part(1);
    sell();
    isRefused(() -> store.sellEntity(part));
    entities.clear();
    part(1);
    sell();
    isRefused(() -> store.sellReference(1));
    entities.clear();
    entities.find(Crate.class, 1).parts.size();
    sell();
    isRefused(() -> store.sellFromCrate(1));
    assertThat(quantity()).isEqualTo(7);
  }

  @Test
  void anInnerMethodDoesNotExcuseItsCaller() {
    Part part = part(1);
    sell();
    isRefused(
        () ->
            lock(
                "outer",
                () -> {
                  int left = part.quantity - 3;
                  store.sell(new Order(List.of(1)));
                  store.sell(new Order(List.of(1)));
                  transaction.executeWithoutResult(status -> part.quantity = left - 1);
                }));
    assertThat(quantity()).isEqualTo(7);
  }

  @Test
  void changesFromBeforeTheLockAreNotCompared() throws Exception {
    part(1).views = 1;
    rival("UPDATE part SET views = 2, edits = edits + 5");
    assertQueries(1, () -> locked(() -> {}));
    assertThat(database.number("SELECT views FROM part WHERE id = 1")).isOne();
    part(1).views = 3;
    rival("UPDATE part SET views = 4");
    locked(() -> part(1));
  }

  @Test
  void suchAnEntityIsComparedIfTheBlockChangesOrReadsIt() {
    List<Runnable> reads = List.of(() -> part(1), parts::findAll);
    for (Runnable read : reads) {
      part(1).views++;
      sell();
      isRefused(() -> locked(read));
      entities.clear();
    }
    Part part = part(1);
    part.views++;
    sell();
    isRefused(() -> locked(() -> part.quantity--));
    assertThat(quantity()).isEqualTo(7);
  }

  private Part part(int id) {
    return entities.find(Part.class, id);
  }

  private static Object first(Stream<?> results) {
    try (results) {
      return results.findFirst().orElseThrow();
    }
  }

  private void lock(String name, Runnable work) {
    try {
      locks.mutex(name).run(guard -> work.run());
    } catch (InterruptedException e) {
      throw new AssertionError(e);
    }
  }

  private void locked(Runnable work) {
    lock("a", () -> transaction.executeWithoutResult(status -> work.run()));
  }

  private static void isRefused(ThrowingCallable call) {
    assertThatThrownBy(call)
        .hasMessageMatching(".*newer values of .*quantity.*")
        .isInstanceOf(ObjectOptimisticLockingFailureException.class);
  }

  private static void assertQueries(int count, Runnable work) {
    STATEMENTS.clear();
    work.run();
    assertThat(STATEMENTS).hasSize(count);
  }

  /** Lets the previous holder sell one, and returns what is left. */
  private int sell() {
    rival("UPDATE part SET quantity = quantity - 1, edits = edits + 1 WHERE id = 1");
    return quantity();
  }

  private int quantity() {
    return rival().queryForObject("SELECT quantity FROM part WHERE id = 1", Integer.class);
  }

  private void rival(String sql) {
    rival().execute(sql);
    STATEMENTS.clear();
  }

  private JdbcTemplate rival() {
    return new JdbcTemplate(new DriverManagerDataSource(database.url(), database.user(), ""));
  }

  @Entity(name = "part")
  @Inheritance(strategy = InheritanceType.JOINED)
  static class Part {
    @Id int id;
    int quantity;
    int views;
    int edits;
    @Transient int doubled;
    @Embedded Size size;

    @ManyToOne(fetch = FetchType.LAZY, cascade = CascadeType.ALL)
    Shelf shelf;

    @PostLoad
    void derive() {
      doubled = 2 * quantity;
    }

    @PreUpdate
    void audit() {
      edits++;
    }
  }

  @Entity(name = "tool")
  static class Tool extends Part {
    int power;
  }

  @Embeddable
  static class Size {
    Integer width;
    Integer height;
  }

  @Entity(name = "shelf")
  @SQLRestriction("label IS DISTINCT FROM 'hidden'")
  static class Shelf {
    @Id int id;
    String label;

    public String getLabel() {
      return label;
    }
  }

  @Entity(name = "crate")
  static class Crate {
    @Id int id;
    @Version int version;
    String label;

    @OneToMany
    @JoinColumn(name = "crate_id", nullable = false)
    List<Part> parts;
  }

  @Embeddable
  record Place(int x, int y) implements Serializable {}

  @Entity(name = "slot")
  static class Slot {
    @EmbeddedId Place id;
    int used;
  }

  record BinId(int x, int y) implements Serializable {}

  @Entity(name = "bin")
  @IdClass(BinId.class)
  static class Bin {
    @Id int x;
    @Id int y;
  }

  @Entity(name = "tag")
  static class Tag {
    @Id
    @GeneratedValue(strategy = GenerationType.IDENTITY)
    int id;

    int uses;
    @ManyToOne Bin bin;

    @ManyToOne
    @NotFound(action = NotFoundAction.IGNORE)
    Shelf shelf;
  }

  @Entity(name = "report")
  static class Report {
    @Id int id;
    long total;
  }

  @Entity(name = "secret")
  static class Secret {
    @Id int id;
    String word;

    @Convert(converter = Digits.class)
    String size;
  }

  static class Digits implements AttributeConverter<String, Integer> {
    @Override
    public Integer convertToDatabaseColumn(String text) {
      return Integer.valueOf(text);
    }

    @Override
    public String convertToEntityAttribute(Integer number) {
      return Objects.toString(number, null);
    }
  }

  interface Parts extends JpaRepository<Part, Integer> {
    List<Part> findByShelfId(int shelf);

    @EntityGraph(attributePaths = "shelf")
    Part findWithShelfById(int id);
  }

  record Order(List<Integer> ids) {}

  @Transactional
  static class Store {
    private final EntityManager entities;

    Store(EntityManagerFactory factory) {
      entities = SharedEntityManagerCreator.createSharedEntityManager(factory);
    }

    @Locked(name = "store")
    public void sell(Order order) {
      order.ids.forEach(this::subtract);
    }

    @Locked(name = "store")
    public void sellAfter(int other, int id) {
      entities.find(Part.class, other).shelf.getLabel();
      subtract(id);
    }

    @Locked(name = "store")
    public void sellEntity(Part part) {
      subtract(part.id);
    }

    @Locked(name = "store")
    public void sellReference(int id) {
      entities.getReference(Part.class, id);
      subtract(id);
    }

    @Locked(name = "store")
    public void sellFromCrate(int id) {
      entities.find(Crate.class, 1);
      subtract(id);
    }

    @Locked(name = "store")
    public void sellOneOf(List<Part> offer, int id) {
      subtract(id);
    }

    private void subtract(int id) {
      entities.find(Part.class, id).quantity--;
    }
  }

  @EnableTransactionManagement
  @ImportAutoConfiguration(LeaseholdAutoConfiguration.class)
  @Import({TestEngine.class, Store.class})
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
      StatementInspector counter =
          sql -> {
            STATEMENTS.add(sql);
            if (refusal != null) {
              throw new JDBCException(sql, refusal);
            }
            return sql;
          };
      var factory = new LocalContainerEntityManagerFactoryBean();
      factory.setDataSource(source);
      factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
      factory.setJpaPropertyMap(Map.of("hibernate.session_factory.statement_inspector", counter));
      factory.setManagedTypes(
          PersistenceManagedTypes.of(
              Stream.of(
                      Part.class,
                      Tool.class,
                      Shelf.class,
                      Crate.class,
                      Slot.class,
                      Bin.class,
                      Tag.class,
                      Report.class,
                      Secret.class)
                  .map(Class::getName)
                  .toArray(String[]::new)));
      return factory;
    }

    @Bean
    JpaTransactionManager transactionManager(EntityManagerFactory factory) {
      return new JpaTransactionManager(factory);
    }

    @Bean
    JpaRepositoryFactoryBean<Parts, Part, Integer> parts() {
      return new JpaRepositoryFactoryBean<>(Parts.class);
    }
  }
}
