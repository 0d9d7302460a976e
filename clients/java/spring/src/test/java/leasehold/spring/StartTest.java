package leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;

import com.zaxxer.hikari.HikariDataSource;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import javax.sql.DataSource;
import leasehold.Client;
import leasehold.Guard;
import leasehold.Leasehold;
import leasehold.support.Database;
import leasehold.support.Servers;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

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
  @Tag("long")
  void aPoolGivesItsPassword() throws Exception {
    Database database = Database.create("mysql");
    database.execute("GRANT ALL ON *.* TO shop@'127.0.0.1' IDENTIFIED BY 'p@ss &+%'");
    with(new DriverManagerDataSource(database.url(), "shop", "p@ss &+%"))
        .run(context -> assertThat(context).hasNotFailed());
    Contexts.fails(
        with(new DriverManagerDataSource(database.url(), "shop", "wrong")),
        "cannot hold the locks");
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
