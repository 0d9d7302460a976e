package leasehold.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.zaxxer.hikari.HikariDataSource;
import java.io.File;
import java.io.IOException;
import java.net.URLEncoder;
import java.sql.SQLException;
import java.util.Arrays;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.TreeMap;
import java.util.function.Supplier;
import javax.sql.DataSource;
import leasehold.Leasehold;
import leasehold.Login;
import org.springframework.beans.BeanWrapper;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.util.ClassUtils;

/**
 * Finds the database behind a data source. It reads the bean, because properties miss service
 * connections and custom pools.
 */
final class DataSourceEngine {
  private static final boolean HAS_HIKARI =
      ClassUtils.isPresent("com.zaxxer.hikari.HikariDataSource", Locked.class.getClassLoader());

  private DataSourceEngine() {}

  static Leasehold.Builder builder(DataSource source) throws SQLException, IOException {
    BeanWrapper bean = new BeanWrapperImpl(source);
    if (bean.isReadableProperty("resolvedDataSources")) {
      throw new IllegalArgumentException("it routes to several databases");
    }
    if (read(bean, "targetDataSource").orElse(null) instanceof DataSource target) {
      return builder(target);
    }
    return builder(
        HAS_HIKARI && source.isWrapperFor(HikariDataSource.class)
            ? new BeanWrapperImpl(source.unwrap(HikariDataSource.class))
            : bean);
  }

  private static Leasehold.Builder builder(BeanWrapper pool) throws IOException {
    String url =
        text(pool, "jdbcUrl", "url")
            .orElseThrow(() -> new IllegalArgumentException("it does not reveal a JDBC URL"));
    if (url.contains(":sqlite:")) {
      return Leasehold.builder(
          besideSqlite(url.substring(url.indexOf(":sqlite:") + ":sqlite:".length())));
    }
    // As in the drivers, the URL's own options win.
    Map<String, String> options = new TreeMap<>();
    if (read(pool, "dataSourceProperties", "dbProperties", "connectionProperties").orElse(null)
        instanceof Properties properties) {
      properties.forEach((key, value) -> options.put(key.toString(), value.toString()));
    }
    text(pool, "username", "user").ifPresent(user -> options.put("user", user));
    if (url.contains(":postgresql:")) {
      text(pool, "schema", "defaultSchema")
          .ifPresent(schema -> options.put("currentSchema", schema));
    }
    Supplier<Optional<String>> password = () -> text(pool, "poolProperties.password", "password");
    boolean asksPool = !hasOption(url, "password") && password.get().isPresent();
    boolean hasUser = hasOption(url, "user");
    if (asksPool) {
      options.remove("password");
    }
    for (var option : options.entrySet()) {
      if (!hasOption(url, option.getKey())) {
        url +=
            (url.contains("?") ? "&" : "?")
                + encode(option.getKey())
                + "="
                + encode(option.getValue());
      }
    }
    Leasehold.Builder builder = Leasehold.builder(url);
    // Read again for new connections, because secret managers rotate a pool's login.
    return asksPool
        ? builder.credentials(
            () ->
                new Login(
                    hasUser ? null : text(pool, "username", "user").orElse(null),
                    password.get().orElse("")))
        : builder;
  }

  /**
   * The locks get their own file, because two copies of SQLite in one process can corrupt a shared
   * one.
   */
  private static String besideSqlite(String location) throws IOException {
    String path = location.replaceFirst("^file:", "").replaceFirst("\\?.*", "");
    if (path.isEmpty() || path.startsWith(":") || location.contains("mode=memory")) {
      throw new IllegalArgumentException("its SQLite database is not a file");
    }
    return "sqlite:" + encode(new File(path).getCanonicalPath()).replace("%2F", "/") + ".locks";
  }

  private static boolean hasOption(String url, String key) {
    return url.contains("?" + key + "=") || url.contains("&" + key + "=");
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

  private static String encode(String text) {
    return URLEncoder.encode(text, UTF_8).replace("+", "%20");
  }
}
