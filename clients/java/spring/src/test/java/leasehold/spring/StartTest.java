package leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.zaxxer.hikari.HikariDataSource;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicReference;
import javax.sql.DataSource;
import leasehold.Client;
import leasehold.Guard;
import leasehold.Leasehold;
import leasehold.support.Database;
import leasehold.support.Servers;
import leasehold.support.Warnings;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.mariadb.jdbc.MariaDbDataSource;
import org.postgresql.ds.PGSimpleDataSource;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.core.env.SystemEnvironmentPropertySource;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;

class StartTest {
  private static ApplicationContextRunner with(DataSource source) {
    return Contexts.BARE.withBean(DataSource.class, () -> source);
  }

  @Test
  void anUnfitDataSourceFailsWithTheRemedy() throws Exception {
    Contexts.fails(Contexts.BARE, "Set leasehold.url");
    Database database = Database.create("postgres");
    String reader = Servers.unique();
    database.execute("CREATE ROLE " + reader + " LOGIN");
    for (String url : List.of("jdbc:h2:mem:a", "jdbc:sqlite::memory:", database.url())) {
      Contexts.fails(with(new DriverManagerDataSource(url, reader, "")), "Set leasehold.url");
    }
  }

  @Test
  void aWrappedPoolGivesItsSchemaAndOptions() throws Exception {
    Database database = Database.create("postgres");
    database.execute("CREATE SCHEMA shop");
    try (var pool = new HikariDataSource()) {
      pool.setJdbcUrl(database.url());
      pool.setUsername(database.user());
      pool.setSchema("shop");
      with(new DelegatingDataSource(pool)).run(context -> assertThat(context).hasNotFailed());
      assertThat(database.number("SELECT count(*) FROM pg_tables WHERE schemaname = 'shop'"))
          .isPositive();
      pool.addDataSourceProperty("sslmode", "verify-full");
      Contexts.fails(with(pool), "TLS");
    }
  }

  @Test
  void theLocksCanHaveTheirOwnSchema() throws Exception {
    Database database = Database.create("postgres");
    var runner =
        with(new DriverManagerDataSource(
                database.url() + "?currentSchema=public", database.user(), ""))
            .withPropertyValues("leasehold.schema=locks");
    runner.run(context -> assertThat(context).hasNotFailed());
    assertThat(database.number("SELECT count(*) FROM pg_tables WHERE schemaname = 'locks'"))
        .isPositive();
    runner
        .withPropertyValues("leasehold.url=memory:")
        .run(context -> assertThat(context).hasNotFailed());
    Contexts.fails(
        runner.withPropertyValues("leasehold.url=" + database.url()), "only to the DataSource");
    Contexts.fails(
        with(new DriverManagerDataSource("jdbc:sqlite:a.db"))
            .withPropertyValues("leasehold.schema=locks"),
        "remove leasehold.schema");
    var mysql = new DriverManagerDataSource("jdbc:mariadb://127.0.0.1/shop", "shop", "");
    assertThat(DataSourceEngine.builder(mysql, "locks").location()).endsWith("3306/locks");
  }

  @Test
  void theStartSaysWhereTheLocksAre() throws Exception {
    Database database = Database.create("postgres");
    var runner =
        with(
            new DriverManagerDataSource(database.url() + "?password=hunter2", database.user(), ""));
    try (var log = new Warnings()) {
      runner
          .withPropertyValues("LEASEHOLD_ENGINE=" + database.url())
          .run(context -> assertThat(log.count("the locks are in postgres://")).isOne());
      assertThat(log.count("exclusion at risk")).isZero();
      runner
          .withPropertyValues("LEASEHOLD_ENGINE=memory:", "leasehold.colour=red")
          .run(context -> assertThat(log.count("exclusion at risk")).isOne());
      assertThat(log.count("leasehold.colour is unknown")).isOne();
      assertThat(log.count("hunter2")).isZero();
    }
  }

  @ParameterizedTest
  @CsvSource({
    "leasehold.ulr, url",
    "leasehold.uri, url",
    "leasehold.urls[0], url",
    "leashold.url, url",
    "leasehold.shcema, schema",
    "leasehold.requires_correctnes, require-correctness",
    "leasehold.fence.table, fence-table"
  })
  void aNearMissOfAPropertyFailsTheStart(String written, String meant) {
    Contexts.fails(inMemory().withPropertyValues(written + "=x"), "write leasehold." + meant + ",");
  }

  @Test
  void ofVariablesOnlyAMisspeltUrlFailsTheStart() {
    Contexts.fails(withVariable("LEASEHOLD_URI"), "write leasehold.url,");
    for (String name : List.of("LEASEHOLD_TOKEN", "LEASEHOLD_FENCE_TABLE", "LEASEHOLD_OWNERS")) {
      withVariable(name)
          .withPropertyValues(
              "leasehold.metricGroups[0]=a/**", "leasehold.user=me", "leaseholds.rent=1")
          .run(context -> assertThat(context).hasNotFailed());
    }
  }

  @Test
  void aNearMissThatAPlaceholderReadsIsAccepted() {
    withVariable("LEASEHOLD_URI")
        .withPropertyValues("unrelated=${LEASEHOLD_URI}")
        .run(context -> assertThat(context).hasFailed());
    var variable =
        new SystemEnvironmentPropertySource(
            "test-systemEnvironment", Map.of("LEASEHOLD_URI", "memory:"));
    for (String placeholder : List.of("${LEASEHOLD_URI}", "${leasehold.uri:sqlite:}")) {
      with(new DriverManagerDataSource())
          .withInitializer(
              context -> context.getEnvironment().getPropertySources().addLast(variable))
          .withPropertyValues("leasehold.url=" + placeholder)
          .run(context -> assertThat(context).hasNotFailed());
    }
  }

  private static ApplicationContextRunner inMemory() {
    return with(new DriverManagerDataSource()).withPropertyValues("leasehold.url=memory:");
  }

  private static ApplicationContextRunner withVariable(String name) {
    var source = new SystemEnvironmentPropertySource("test-systemEnvironment", Map.of(name, "x"));
    return inMemory()
        .withInitializer(context -> context.getEnvironment().getPropertySources().addLast(source));
  }

  @Test
  void aSemicolonIsRefusedIfItSwallowsAnOption() throws Exception {
    assertThatThrownBy(() -> new JdbcUrl("jdbc:postgresql://h/shop?autosave=never;sslmode=require"))
        .hasMessageContaining("a `;`");
    String base = "jdbc:mysql://h/shop";
    assertThat(new JdbcUrl(base + "?sessionVariables=a=1;wait_timeout=5").translate())
        .isEqualTo(base);
  }

  @Test
  void theDriversOwnDataSourceIsAccepted() throws Exception {
    Database database = Database.create("postgres");
    database.execute("CREATE SCHEMA \"Shop\"");
    var simple = new PGSimpleDataSource();
    simple.setUrl(
        database.url() + "?queryTimeout=9&options=-c+work_mem%3D5MB&user=" + database.user());
    with(simple)
        .withBean("lazy", DataSource.class, () -> new LazyConnectionDataSourceProxy(simple))
        .run(context -> assertThat(context).hasNotFailed());
    var pool = new HikariDataSource();
    pool.setDataSourceClassName(PGSimpleDataSource.class.getName());
    pool.addDataSourceProperty("url", database.url());
    pool.setUsername(database.user());
    pool.setSchema("Shop");
    with(pool).run(context -> assertThat(context).hasNotFailed());
    assertThat(database.number("SELECT count(*) FROM pg_tables WHERE schemaname = 'Shop'"))
        .isPositive();
  }

  @ParameterizedTest
  @CsvSource({
    "postgresql, sslmode=require&ssl=true&cachePrepStmts=true, ?sslmode=no-verify",
    "postgresql, ssl&useSSL=false&classLoaderStrategy=driver, ?sslmode=verify-full",
    "postgresql, schema=a&socketFactory=b, ?schema=a&socketFactory=b",
    "mysql, useSSL=true&tcpRcvBuf=1, ''",
    "mysql, ApplicationName=a&passwordCharacterEncoding=UTF-8&dnsSrv=true, ?dnsSrv=true",
    "mysql, useSSL=true&requireSSL=true, ?sslmode=no-verify",
    "mysql, sslMode=VERIFY_IDENTITY&useSSL=false, ?sslMode=VERIFY_IDENTITY",
    "mariadb, useSsl=true&password=a+%, ?password=a%2B%25&sslmode=verify-full"
  })
  void optionsKeepTheDriversMeaning(String driver, String options, String expected)
      throws Exception {
    String base = "jdbc:" + driver + "://127.0.0.1/shop";
    assertThat(new JdbcUrl(base + "?" + options).translate()).isEqualTo(base + expected);
  }

  @Test
  void aSecondQuestionMarkIsRefusedIfItSwallowsAnOption() throws Exception {
    String base = "jdbc:postgresql://127.0.0.1/shop";
    assertThat(new JdbcUrl(base + "?password=a?b=c&autosave=never%3Fschema=a").translate())
        .isEqualTo(base + "?password=a%3Fb%3Dc");
    for (String options :
        new String[] {
          "autosave=never?currentSchema=a",
          "ApplicationName=web?sslmode=verify-full",
          "ApplicationName=web?ssl",
          "password=hunter2?ssl=true"
        }) {
      assertThatThrownBy(() -> new JdbcUrl(base + "?" + options))
          .hasMessageContaining("a second `?`")
          .hasMessageNotContaining("hunter2");
    }
  }

  @Test
  @Tag("long")
  void aPrivateCaWorksAsInTheDriver(@TempDir Path directory) throws Exception {
    String[] server = Servers.url("mysql+tls").split("\\?sslmode=verify-full&ca=");
    KeyStore store = KeyStore.getInstance("JKS");
    store.load(null, null);
    Path file = directory.resolve("trust.jks");
    try (var ca = Files.newInputStream(Path.of(server[1]));
        var out = Files.newOutputStream(file)) {
      store.setCertificateEntry(
          "ca", CertificateFactory.getInstance("X.509").generateCertificate(ca));
      store.store(out, "secret".toCharArray());
    }
    String url = server[0].replace("mysql://root@", "jdbc:mariadb://") + "?user=root&sslMode=";
    try (var warnings = new Warnings()) {
      for (String mode :
          List.of("REQUIRED", "TRUST", "verify-ca&trustStorePassword=secret&trustStore=" + file)) {
        var source = new DriverManagerDataSource(url + mode);
        source.getConnection().close();
        with(source).run(context -> assertThat(context).hasNotFailed());
      }
      warnings.await("not verified");
    }
    Contexts.fails(with(new DriverManagerDataSource(url + "verify-full")), "certificate");
  }

  @Test
  @Tag("long")
  void aPoolGivesItsPassword() throws Exception {
    Database database = Database.create("mysql");
    database.execute("GRANT ALL ON *.* TO shop@'127.0.0.1' IDENTIFIED BY 'p@ss &+%'");
    with(new DriverManagerDataSource(database.url(), "shop", "p@ss &+%"))
        .run(context -> assertThat(context).hasNotFailed());
    var own = new MariaDbDataSource(database.url());
    own.setUser("shop");
    own.setPassword("p@ss &+%");
    with(own).run(context -> assertThat(context).hasNotFailed());
    Contexts.fails(
        with(new DriverManagerDataSource(database.url(), "shop", "wrong")),
        "cannot hold the locks");
  }

  @Test
  @Tag("long")
  void theDriverCreatesItsDatabaseFirst() throws Exception {
    Database database = Database.create("mysql");
    String url = database.url() + "_new?createDatabaseIfNotExist=true";
    with(new DriverManagerDataSource(url, database.user(), ""))
        .run(context -> assertThat(context).hasNotFailed());
  }

  @Test
  void sqliteKeepsLocksBesideTheDataAndBeyondTheContext(@TempDir Path directory) {
    var guard = new AtomicReference<Guard>();
    with(new DriverManagerDataSource("jdbc:sqlite:" + directory.resolve("a b.db")))
        .run(context -> guard.set(context.getBean(Client.class).mutex("a").acquire()));
    try (Guard held = guard.get();
        Client other = Leasehold.connect("sqlite:" + directory.resolve("a b.db.locks"))) {
      assertThat(other.mutex(held.name()).tryAcquire()).isEmpty();
    }
  }
}
