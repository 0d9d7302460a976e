package leasehold.spring;

import com.zaxxer.hikari.HikariDataSource;
import com.zaxxer.hikari.util.PropertyElf;
import java.io.File;
import java.io.IOException;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.TreeMap;
import java.util.function.Supplier;
import javax.sql.DataSource;
import leasehold.Leasehold;
import leasehold.Login;
import org.springframework.beans.BeanUtils;
import org.springframework.beans.BeanWrapper;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.util.ClassUtils;

/**
 * Finds the database behind a data source. It inspects the bean, because the application's
 * properties do not describe Spring Boot's service connections or custom pools.
 */
final class DataSourceEngine {
  private static final boolean HAS_HIKARI =
      ClassUtils.isPresent("com.zaxxer.hikari.HikariDataSource", Locked.class.getClassLoader());

  private DataSourceEngine() {}

  /** Returns the first data source if all of them are, or wrap, the same one. */
  static Optional<DataSource> single(ObjectProvider<DataSource> sources) {
    List<DataSource> targets = sources.stream().map(DataSourceEngine::target).distinct().toList();
    return targets.size() == 1 ? sources.stream().findFirst() : Optional.empty();
  }

  private static DataSource target(DataSource source) {
    return read(new BeanWrapperImpl(source), "targetDataSource").orElse(null)
            instanceof DataSource target
        ? target(target)
        : source;
  }

  static Leasehold.Builder builder(DataSource wrapped, String lockSchema)
      throws SQLException, IOException {
    DataSource source = target(wrapped);
    BeanWrapper bean = new BeanWrapperImpl(source);
    if (bean.isReadableProperty("resolvedDataSources")) {
      throw new IllegalArgumentException("it routes to several databases");
    }
    if (!HAS_HIKARI || !source.isWrapperFor(HikariDataSource.class)) {
      return builder(source, source, lockSchema);
    }
    HikariDataSource pool = source.unwrap(HikariDataSource.class);
    Object driver = pool.getJdbcUrl() != null ? pool : pool.getDataSource();
    if (driver == null && pool.getDataSourceClassName() != null) {
      driver =
          BeanUtils.instantiateClass(
              ClassUtils.resolveClassName(pool.getDataSourceClassName(), null));
      PropertyElf.setTargetFromProperties(driver, pool.getDataSourceProperties());
    }
    return builder(pool, driver == null ? pool : driver, lockSchema);
  }

  /** {@code withUrl} is the pool itself, or the driver's data source behind it. */
  private static Leasehold.Builder builder(DataSource source, Object withUrl, String lockSchema)
      throws SQLException, IOException {
    BeanWrapper pool = new BeanWrapperImpl(source);
    BeanWrapper driver = new BeanWrapperImpl(withUrl);
    String url =
        text(driver, "jdbcUrl", "url")
            .orElseThrow(() -> new IllegalArgumentException("it does not reveal a JDBC URL"));
    if (url.contains(":sqlite:")) {
      if (!lockSchema.isEmpty()) {
        throw new IllegalArgumentException("SQLite has no schemas; remove leasehold.schema");
      }
      return Leasehold.builder(
          besideSqlite(url.substring(url.indexOf(":sqlite:") + ":sqlite:".length())));
    }
    // As in the drivers, the URL's own options win.
    Map<String, String> options = new TreeMap<>();
    // MySQL's own data source leaves these out of its URL.
    if (url.contains(":mysql:")) {
      for (String name :
          List.of("sslMode", "trustCertificateKeyStoreUrl", "trustCertificateKeyStorePassword")) {
        text(driver, name)
            .filter(value -> !value.equals("PREFERRED"))
            .ifPresent(value -> options.put(name, value));
      }
    }
    if (read(driver, "dataSourceProperties", "dbProperties", "connectionProperties").orElse(null)
        instanceof Properties properties) {
      properties.forEach((key, value) -> options.put(key.toString(), value.toString()));
    }
    var jdbc = new JdbcUrl(url);
    if (withUrl.getClass().getName().startsWith("org.mariadb.")) {
      jdbc.options.remove("password", "***");
      mariaDbPassword(source).ifPresent(password -> options.put("password", password));
    }
    BeanWrapper login = text(pool, "username", "user").isPresent() ? pool : driver;
    text(login, "username", "user").ifPresent(user -> options.put("user", user));
    text(pool, "catalog", "defaultCatalog").ifPresent(jdbc::defaultDatabase);
    if (jdbc.isPostgres) {
      text(pool, "schema", "defaultSchema")
          .ifPresent(schema -> options.put("currentSchema", searchPath(schema)));
    }
    Supplier<Optional<String>> password = () -> text(login, "poolProperties.password", "password");
    boolean asksPool = !jdbc.options.containsKey("password") && password.get().isPresent();
    boolean hasUser = jdbc.options.containsKey("user");
    if (asksPool) {
      options.remove("password");
    }
    options.forEach(jdbc.options::putIfAbsent);
    if (!lockSchema.isEmpty()) {
      jdbc.useSchema(lockSchema);
    }
    if (jdbc.isOn("createDatabaseIfNotExist")) {
      source.getConnection().close();
    }
    Leasehold.Builder builder = Leasehold.builder(jdbc.translate());
    // Read again for new connections, because secret managers rotate a pool's login.
    return asksPool
        ? builder.credentials(
            () ->
                new Login(
                    hasUser ? null : text(login, "username", "user").orElse(null),
                    password.get().orElse("")))
        : builder;
  }

  /** Reads the password from a connection, because MariaDB's own data source hides it. */
  private static Optional<String> mariaDbPassword(DataSource source) throws SQLException {
    try (Connection connection = source.getConnection()) {
      return read(new BeanWrapperImpl(connection.unwrap(Connection.class)), "context.conf")
          .flatMap(settings -> text(new BeanWrapperImpl(settings), "password"));
    }
  }

  /**
   * Returns the URL of a file for the locks next to the application's SQLite database. They need
   * their own file, because two copies of SQLite in one process can corrupt a shared one.
   */
  private static String besideSqlite(String location) throws IOException {
    String path = location.replaceFirst("^file:", "").replaceFirst("\\?.*", "");
    if (path.isEmpty() || path.startsWith(":") || location.contains("mode=memory")) {
      throw new IllegalArgumentException("its SQLite database is not a file");
    }
    return "sqlite:"
        + JdbcUrl.encode(new File(path).getCanonicalPath()).replace("%2F", "/")
        + ".locks";
  }

  /**
   * Turns a pool's schema, which is a case-sensitive name, into a search path. The lower-case form
   * comes first, because existing locks may be stored in that schema.
   */
  private static String searchPath(String schema) {
    return schema.matches("[^\"]*[A-Z][^\"]*")
        ? "\"" + schema.toLowerCase(Locale.ROOT) + "\",\"" + schema + "\""
        : schema;
  }

  private static Optional<String> text(BeanWrapper bean, String... names) {
    return read(bean, names).map(Object::toString).filter(text -> !text.isEmpty());
  }

  /** The first of these properties that the bean has; each pool has its own names. */
  private static Optional<Object> read(BeanWrapper bean, String... names) {
    return Arrays.stream(names)
        .filter(bean::isReadableProperty)
        .findFirst()
        .map(bean::getPropertyValue);
  }
}
