package inventory;

import static leasehold.support.Await.until;
import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.sql.SQLException;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReferenceArray;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import leasehold.Client;
import leasehold.Leasehold;
import leasehold.support.Await;
import leasehold.support.Child;
import leasehold.support.Database;
import leasehold.support.Servers;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Two instances, with buyers that empty one item after another. */
@Tag("long")
@Timeout(value = 10, unit = TimeUnit.MINUTES)
class InventoryTest {
  private static final String RESERVED =
      "(SELECT coalesce(sum(quantity), 0) FROM reservation r WHERE r.item = i.id)";
  private static final String RECONCILE = "/warehouses/north/reconciliation";

  private final HttpClient http =
      HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
  private final Child[] instances = new Child[2];
  private final AtomicReferenceArray<String> ports = new AtomicReferenceArray<>(2);
  private final ExecutorService buyers = Executors.newCachedThreadPool();
  private final AtomicLong item = new AtomicLong(1);
  private final AtomicLong confirmed = new AtomicLong();
  private Database database;

  @BeforeEach
  void createStock() throws Exception {
    database = Database.create("postgres");
    database.execute(
        // The role is named `leasehold`, so the default path would begin with the locks' schema.
        "ALTER DATABASE " + database.url().replaceAll(".*/", "") + " SET search_path = public",
        Files.readString(
            Servers.CHECKOUT.resolve("examples/inventory/src/main/resources/schema.sql")),
        "CREATE INDEX ON reservation (item)",
        "INSERT INTO item SELECT id, 'south', 20, 20 FROM generate_series(7, 20000) AS id");
  }

  @AfterEach
  void stop() {
    buyers.shutdownNow();
    Stream.of(instances).filter(Objects::nonNull).forEach(Child::close);
  }

  @Test
  void itNeverOversellsUnderKillsAndPauses() throws Exception {
    start(0);
    start(1);
    database.execute("UPDATE item SET available = 0 WHERE id = 6");
    try (Client locks =
        Leasehold.connect(database.url() + "?schema=leasehold", database.user(), null)) {
      Future<Integer> reconciliation = Await.inThread(() -> post(0, RECONCILE));
      Await.claims(locks, "warehouse/north", 1);
      assertThat(post(1, RECONCILE)).isEqualTo(409);
      buy();
      assertThat(reconciliation.get()).isEqualTo(200);
      for (int victim = 0; victim < 2; victim++) {
        interrupt(locks, victim, "STOP");
        instances[victim].signal("CONT");
        sellSome();
        interrupt(locks, victim, "KILL");
        sellSome();
        start(victim);
      }
      sellSome();
    }
    assertThat(oversold()).isZero();
    assertThat(
            database.number(
                "SELECT count(*) FROM item i WHERE received - available <> " + RESERVED))
        .isZero();
    assertThat(confirmed.get())
        .isLessThanOrEqualTo(database.number("SELECT count(*) FROM reservation"));
  }

  @Test
  void withoutTheLockItOversells() throws Exception {
    for (int i = 0; i < 2; i++) {
      start(i, "--spring.autoconfigure.exclude=leasehold.spring.LeaseholdAutoConfiguration");
    }
    buy();
    sellSome();
    assertThat(oversold()).isPositive();
  }

  /** Signals an instance while it sells and reconciles, and waits until its lock has expired. */
  private void interrupt(Client locks, int victim, String signal) throws Exception {
    Future<Integer> status = Await.inThread(() -> post(victim, "/warehouses/south/reconciliation"));
    until(() -> status.isDone() || locks.mutex("warehouse/south").isLocked());
    assertThat(status).isNotDone();
    if (signal.equals("KILL")) {
      ports.set(victim, null);
    }
    instances[victim].signal(signal);
    locks.mutex("warehouse/south").acquire().close();
  }

  private void start(int index, String... options) throws Exception {
    Child child =
        Child.start(
            Child.JAVA,
            "-XX:TieredStopAtLevel=1",
            "-XX:+UseSerialGC",
            Child.options(),
            InventoryApplication.class.getName(),
            "--server.port=0",
            "--spring.flyway.enabled=false",
            "--spring.datasource.url=" + database.url(),
            "--spring.datasource.username=" + database.user(),
            List.of(options));
    instances[index] = child;
    ports.set(index, child.after("Tomcat started on port ").split(" ")[0]);
    Await.inThread(() -> child.process().getInputStream().transferTo(System.out));
  }

  private void buy() {
    IntStream.range(0, 8)
        .forEach(
            buyer ->
                buyers.submit(
                    () -> {
                      while (true) {
                        long id = item.get();
                        switch (post(buyer % 2, "/items/" + id + "/reservations")) {
                          case 200 -> confirmed.incrementAndGet();
                          case 409 -> item.compareAndSet(id, id + 1);
                          default -> Thread.sleep(50);
                        }
                      }
                    }));
  }

  private void sellSome() throws Exception {
    long goal = item.get() + 5;
    until(() -> item.get() >= goal);
  }

  private long oversold() throws SQLException {
    return database.number("SELECT count(*) FROM item i WHERE received < " + RESERVED);
  }

  /** Returns the status, or 0 if the instance is dead. */
  private int post(int index, String path) throws InterruptedException {
    String port = ports.get(index);
    if (port == null) {
      return 0;
    }
    var request =
        HttpRequest.newBuilder(URI.create("http://127.0.0.1:" + port + path))
            .POST(HttpRequest.BodyPublishers.noBody());
    try {
      return http.send(request.build(), HttpResponse.BodyHandlers.discarding()).statusCode();
    } catch (IOException e) {
      return 0;
    }
  }
}
