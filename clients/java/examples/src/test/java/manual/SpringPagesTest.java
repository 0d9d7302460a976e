package manual;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.platform.engine.discovery.DiscoverySelectors.selectPackage;

import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.SQLException;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Future;
import java.util.concurrent.locks.Lock;
import java.util.stream.Collectors;
import javax.tools.ToolProvider;
import leasehold.Client;
import leasehold.Guard;
import leasehold.Leasehold;
import leasehold.LeaseholdException;
import leasehold.Mutex;
import leasehold.Run;
import leasehold.TestEngine;
import leasehold.support.Await;
import leasehold.support.Database;
import leasehold.support.Pages;
import org.assertj.core.api.Assertions;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;
import org.junit.platform.launcher.listeners.SummaryGeneratingListener;
import org.springframework.boot.SpringApplication;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.http.ProblemDetail;
import org.springframework.integration.support.locks.LockRegistry;
import org.springframework.test.util.ReflectionTestUtils;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Runs the blocks of docs/spring-boot.md and docs/recipes.md as one application. */
@Tag("long")
class SpringPagesTest {
  private static final String PAGE = "docs/spring-boot.md";
  private static final String CONFIGURATION = "spring.config.location";
  private static final ClassLoader ORIGINAL = Thread.currentThread().getContextClassLoader();

  @TempDir private static Path directory;
  private static Database database;
  private static Client other;
  private static ConfigurableApplicationContext context;

  private final Mutex stock = other.mutex("stock/42");
  private final TransactionTemplate transaction = context.getBean(TransactionTemplate.class);

  @BeforeAll
  static void startsAfterTheLockOfTheMigrations() throws Exception {
    Class<?> application = compile();
    Thread.currentThread().setContextClassLoader(application.getClassLoader());
    Files.writeString(
        Files.createDirectories(directory.resolve("db/migration")).resolve("V1__stock.sql"),
        "CREATE TABLE stock (id bigint PRIMARY KEY, quantity int)");
    // The class path has the inventory service's properties and schema.sql.
    String properties = Pages.blocks(PAGE, "properties").get(0) + "spring.sql.init.mode=never";
    System.setProperty(
        CONFIGURATION,
        "file:" + Files.writeString(directory.resolve("page.properties"), properties));

    database = Database.create("postgres");
    // The role has the name of the locks' schema, which would otherwise come first.
    String name = database.url().replaceAll(".*/", "");
    database.execute("ALTER DATABASE " + name + " SET search_path = public");
    other = Leasehold.connect(database.url() + "?schema=leasehold", database.user(), null);
    Guard migration = other.mutex("migrate").acquire();
    Future<ConfigurableApplicationContext> started =
        Await.inThread(
            () ->
                SpringApplication.run(
                    application,
                    "--spring.profiles.active=recipes",
                    "--spring.main.web-application-type=none",
                    "--spring.datasource.url=" + database.url(),
                    "--spring.datasource.username=" + database.user()));
    awaitQueuedOrDone("migrate", started);
    assertThat(database.number("SELECT count(to_regclass('stock'))")).isZero();
    migration.close();
    context = started.get();
  }

  private static Class<?> compile() throws Exception {
    Map<Boolean, String> byIsClass =
        Pages.blocks(PAGE, "java").stream()
            .collect(
                Collectors.partitioningBy(
                    block -> block.contains("\nclass "), Collectors.joining()));
    String code =
        Files.readString(Path.of("src/test/resources/Application.java.txt"))
            .formatted(
                String.join("", Pages.blocks("docs/recipes.md", "java")), byIsClass.get(true))
            .replace("class Shop {", "class Shop {" + byIsClass.get(false))
            // No wait may time out on a loaded machine.
            .replace("\"5s\"", "\"5m\"")
            .replace("ofSeconds(5)", "ofMinutes(5)");
    Path source = Files.writeString(directory.resolve("Application.java"), code);
    String[] arguments = {
      "-parameters", "-proc:none", "-d", directory.toString(), source.toString()
    };
    assertThat(ToolProvider.getSystemJavaCompiler().run(null, null, null, arguments)).isZero();
    return new URLClassLoader(new URL[] {directory.toUri().toURL()}, ORIGINAL)
        .loadClass("shop.Application");
  }

  @AfterAll
  static void stop() {
    Thread.currentThread().setContextClassLoader(ORIGINAL);
    System.clearProperty(CONFIGURATION);
    context.close();
    other.close();
  }

  @BeforeEach
  void fillTheStock() throws SQLException {
    database.execute("DELETE FROM stock", "INSERT INTO stock VALUES (42, 10)");
  }

  /** Another holder raises the stock from 10 to 100. */
  @ParameterizedTest
  @CsvSource({"sell, 99", "sellCart, 99"})
  void besideAnotherHolder(String method, int left) throws Exception {
    Guard guard = stock.acquire();
    Future<?> sale =
        Await.inThread(() -> call(method, method.equals("sellCart") ? Set.of(42L) : 42L));
    awaitQueuedOrDone("stock/42", sale);
    database.execute("UPDATE stock SET quantity = 100");
    guard.close();
    sale.get();
    assertThat(database.number("SELECT quantity FROM stock")).isEqualTo(left);
  }

  @Test
  void aCartKeepsItsLockUntilTheCommit() {
    transaction.executeWithoutResult(
        status -> {
          call("sellCart", Set.of(42L));
          assertThat(stock.isLocked()).isTrue();
        });
  }

  @Test
  void anEventIsRepeatedAfterARollback() throws SQLException {
    transaction.executeWithoutResult(
        status -> {
          call("onSale", "event");
          status.setRollbackOnly();
        });
    call("onSale", "event");
    call("onSale", "event");
    assertThat(database.number("SELECT quantity FROM stock")).isEqualTo(9);
  }

  @Test
  void theScheduledMethodsAreJobs() throws Exception {
    call("report");
    call("report");
    assertThat(other.job("report").history())
        .isNotEmpty()
        .map(Run::scheduled)
        .doesNotHaveDuplicates();
    Await.until(() -> other.job("digest").history().stream().anyMatch(Run::succeeded));
  }

  @ParameterizedTest
  @CsvSource({"true, 500", "false, 503"})
  void theAnswerToALossDependsOnItsProgress(boolean returns, int status) throws Exception {
    try (TestEngine engine = new TestEngine();
        Client client = engine.connect()) {
      Runnable lose =
          () -> {
            client.mutex("a").tryAcquire().orElseThrow().close();
            engine.makeLost("a");
          };
      var loss =
          Assertions.catchThrowableOfType(
              LeaseholdException.class,
              returns
                  ? () -> client.mutex("a").run(guard -> engine.makeLost("a"))
                  : () -> transaction.executeWithoutResult(none -> lose.run()));
      ProblemDetail answer =
          ReflectionTestUtils.invokeMethod(context.getBean("lockErrors"), "failed", loss);
      assertThat(answer.getStatus()).isEqualTo(status);
    }
  }

  @Test
  void aRefusalIsNotAnsweredWithTryAgain() throws Exception {
    var refusal =
        Assertions.catchThrowableOfType(
            LeaseholdException.class,
            () -> other.semaphore("b", 2).run(guard -> other.semaphore("b", 3).tryAcquire()));
    ProblemDetail answer =
        ReflectionTestUtils.invokeMethod(context.getBean("lockErrors"), "failed", refusal);
    assertThat(answer.getStatus()).isEqualTo(500);
  }

  @Test
  void theRegistrysLocksAreReentrantAndExcludeOtherClients() throws Exception {
    LockRegistry<?> registry = context.getBean(LockRegistry.class);
    Lock foreign = other.mutex("integration/a").asLock();
    boolean isTaken =
        registry.executeLocked("a", () -> registry.executeLocked("a", () -> !foreign.tryLock()));
    assertThat(isTaken).isTrue();
    assertThat(other.mutex("integration/a").isLocked()).isFalse();
  }

  @Test
  void thePagesOwnTestsPassOnH2() {
    var listener = new SummaryGeneratingListener();
    LauncherFactory.create()
        .execute(
            LauncherDiscoveryRequestBuilder.request().selectors(selectPackage("shop")).build(),
            listener);
    assertThat(listener.getSummary().getFailures())
        .map(failure -> failure.getException())
        .isEmpty();
    assertThat(listener.getSummary().getTestsSucceededCount()).isEqualTo(2);
  }

  private static void awaitQueuedOrDone(String name, Future<?> call) throws Exception {
    Await.until(() -> call.isDone() || other.inspect(name).get(0).claims().size() == 2);
  }

  /** Calls a method of the page's {@code Shop}, through its proxy. */
  private static Object call(String method, Object... arguments) {
    Object shop = context.getBean("shop");
    var found = ClassUtils.getMethod(shop.getClass(), method, (Class<?>[]) null);
    found.setAccessible(true);
    return ReflectionUtils.invokeMethod(found, shop, arguments);
  }
}
