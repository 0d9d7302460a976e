package leasehold.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.net.URLDecoder;
import java.net.URLEncoder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.util.Base64;
import java.util.Map;
import java.util.TreeMap;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;
import org.springframework.util.ResourceUtils;

/**
 * Turns a JDBC URL and its properties into an engine URL, keeping the meaning that they have for
 * the JDBC driver.
 */
final class JdbcUrl {
  /**
   * Options that can change the server, database, schema, login or TLS, and leasehold's own. The
   * engine applies or refuses them. All others are dropped.
   */
  private static final Pattern SIGNIFICANT =
      Pattern.compile(
          "(?i).*((?<!cla)ssl|tls|cert|keystore|truststore|auth|passw|credential|socksproxy|channel_?binding).*"
              + "|user(name)?|(pg)?(host|port|dbname)|address|database|(local|unix_)?sock(et)?(path|factory)?"
              + "|pipe|protocol|dnsSrv|propertiesTransform|fips.*|ca|key|timeout|listen|max_connections");

  private static final Pattern SIGNIFICANT_ON_POSTGRES =
      Pattern.compile(
          "(?i)passfile|hostaddr|service|options|(current)?schema|.*search_path|targetServerType"
              + "|target_session_attrs|replication|gssEncMode|requirepeer|scram_.*|pgbouncer"
              + "|application_?name|connect_?timeout|loginTimeout|keepalives.*|tcp_user_timeout");

  /** Settings that only look significant, or that ask for what the engine does anyway. */
  private static final Pattern HARMLESS =
      Pattern.compile(
          "(?i)[^=]*=|(disconnectOnExpiredPasswords|fallbackToSystemKeyStore|\\w*StoreType|trust\\w*StorePassword)=.*"
              + "|loginTimeout=0|(dnsSrv|fipsCompliantJsse)=false|fallbackToSystemTrustStore=true"
              + "|passwordCharacterEncoding=UTF-?8|socketFactory=com\\.mysql\\..*\\.StandardSocketFactory"
              + "|defaultAuthenticationPlugin=(mysql_native|caching_sha2)_password");

  /** An option that follows a second `?`. The drivers also take `ssl` without a value. */
  private static final Pattern APPENDED = Pattern.compile("\\?([\\w.%\\[\\]-]+(?==)|ssl$)");

  /** An option that follows a `;`. Only a significant one counts. */
  private static final Pattern AFTER_SEMICOLON = Pattern.compile(";([\\w.-]+(?==)|ssl$)");

  final Map<String, String> options = new TreeMap<>(String.CASE_INSENSITIVE_ORDER);
  final boolean isPostgres;
  private final boolean isMariaDb;
  private String base;

  JdbcUrl(String url) {
    String[] parts = url.split("\\?", 2);
    base = parts[0];
    isPostgres = base.contains(":postgresql:");
    isMariaDb = base.contains(":mariadb:") || url.contains("permitMysqlScheme");
    base = base.replaceFirst(":postgresql:(?!//)/?", ":postgresql://localhost/");
    for (String option : parts.length > 1 ? parts[1].split("&") : new String[0]) {
      refuseAppended(option);
      String[] pair = option.split("=", 2);
      String value = pair.length > 1 ? pair[1] : "";
      // MariaDB's driver does not percent-decode values.
      options.put(pair[0], isMariaDb ? value : URLDecoder.decode(value, UTF_8));
    }
  }

  /**
   * The engine cannot refuse a second `?` or a `;` itself, because it gets the values encoded or
   * not at all. A password may contain `?name=` by chance, so within one, only significant names
   * count.
   */
  private void refuseAppended(String option) {
    boolean isPassword = option.matches("(?i)[^=?]*password\\d?=.*");
    if (APPENDED
        .matcher(option)
        .results()
        .anyMatch(found -> !isPassword || isSignificant(found.group(1), "?"))) {
      throw appended("a second `?`", '?');
    }
    if (AFTER_SEMICOLON
        .matcher(option)
        .results()
        .anyMatch(found -> isSignificant(found.group(1), "?"))) {
      throw appended("a `;` in place of `&`", ';');
    }
  }

  private static IllegalArgumentException appended(String what, char separator) {
    return new IllegalArgumentException(
        ("its URL has %s, so the option after it would not be applied; delete that option to keep"
                + " the locks where they are, or write `&` to apply it, which for a schema moves"
                + " the locks and must be done in all clients together (give a value that contains"
                + " `%s` as a property of the data source)")
            .formatted(what, separator));
  }

  /** Applies the pool's catalog, if a MySQL URL names no database. */
  void defaultDatabase(String name) {
    if (!isPostgres && base.matches(".*//[^/]*/?")) {
      useSchema(name);
    }
  }

  /** Puts the locks into this schema, which on MySQL is a database. */
  void useSchema(String name) {
    if (isPostgres) {
      options.put("schema", name);
    } else {
      base = base.replaceFirst("(//[^/]*).*", "$1/") + encode(name);
    }
  }

  /** Returns the engine's URL. Call it once, because it consumes options. */
  String translate() throws IOException {
    String mode = isPostgres ? postgresMode() : mysqlMode();
    if (mode.matches("(?i)verify.*")) {
      exportTrustStore();
    } else if (!mode.isEmpty()) {
      remove("sslrootcert", "serverSslCert");
    }
    remove(
        "useSSL",
        "requireSSL",
        "verifyServerCertificate",
        "trustServerCertificate",
        "disableSslHostnameVerification",
        "trustStore",
        "trustCertificateKeyStoreUrl");
    // For the drivers, `require` means TLS without verification. The engine calls that `no-verify`,
    // and warns of it once.
    options.put("sslmode", mode.matches("(?i)required?") ? "no-verify" : mode);
    String query =
        options.entrySet().stream()
            .filter(option -> isSignificant(option.getKey(), option.getValue()))
            .map(option -> encode(option.getKey()) + "=" + encode(option.getValue()))
            .collect(Collectors.joining("&"));
    return query.isEmpty() ? base : base + "?" + query;
  }

  private boolean isSignificant(String name, String value) {
    return (SIGNIFICANT.matcher(name).matches()
            || isPostgres && SIGNIFICANT_ON_POSTGRES.matcher(name).matches())
        && !HARMLESS.matcher(name + "=" + value).matches();
  }

  private String postgresMode() {
    String mode = options.getOrDefault("sslmode", isOn("ssl") ? "verify-full" : "");
    String factory = options.getOrDefault("sslfactory", "");
    boolean isDefault = !options.containsKey("sslmode");
    remove("ssl");
    if (mode.isEmpty() && options.containsKey("sslrootcert")) {
      return "prefer";
    }
    if (factory.endsWith(".NonValidatingFactory") && isDefault && !mode.isEmpty()) {
      return "require";
    }
    return factory.endsWith(".DefaultJavaSSLFactory") && mode.equalsIgnoreCase("require")
        ? "verify-ca"
        : mode;
  }

  /**
   * Returns the TLS mode for MySQL or MariaDB. Older options such as {@code useSSL} override {@code
   * sslMode} in MariaDB's driver, but {@code sslMode} overrides them in MySQL's.
   */
  private String mysqlMode() {
    if (isMariaDb && isOn("useSSL")) {
      return isOn("trustServerCertificate")
          ? "require"
          : isOn("disableSslHostnameVerification") ? "verify-ca" : "verify-full";
    }
    if (options.containsKey("sslmode")) {
      return isOn("sslmode")
          ? "verify-full"
          : options.get("sslmode").replaceFirst("(?i)^(0|false)$", "disable");
    }
    if (options.containsKey("useSSL") && !isOn("useSSL")) {
      return "disable";
    }
    return isOn("verifyServerCertificate") ? "verify-ca" : isOn("requireSSL") ? "require" : "";
  }

  /**
   * The engine reads CAs from a PEM file, so this writes one if the driver uses a named truststore.
   */
  private void exportTrustStore() throws IOException {
    String prefix = options.containsKey("trustStore") ? "trustStore" : "trustCertificateKeyStore";
    String location = options.getOrDefault(prefix, options.get(prefix + "Url"));
    boolean usesJava =
        !isPostgres || options.getOrDefault("sslfactory", "").endsWith(".DefaultJavaSSLFactory");
    if (!usesJava
        || Stream.of("ca", "sslrootcert", "serverSslCert").anyMatch(options::containsKey)
        || location == null && System.getProperty("javax.net.ssl.trustStore") == null) {
      return;
    }
    var pem = new StringBuilder();
    try {
      KeyStore store = null;
      if (location != null) {
        store = KeyStore.getInstance(options.getOrDefault(prefix + "Type", "JKS"));
        String password = options.get(prefix + "Password");
        try (InputStream file = ResourceUtils.getURL(location).openStream()) {
          store.load(file, password == null ? null : password.toCharArray());
        }
      }
      var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
      trust.init(store);
      for (var ca : ((X509TrustManager) trust.getTrustManagers()[0]).getAcceptedIssuers()) {
        pem.append("-----BEGIN CERTIFICATE-----\n")
            .append(Base64.getMimeEncoder().encodeToString(ca.getEncoded()))
            .append("\n-----END CERTIFICATE-----\n");
      }
    } catch (GeneralSecurityException e) {
      throw new IOException("its truststore cannot be read: " + e.getMessage(), e);
    }
    Path directory =
        Path.of(System.getProperty("leasehold.tmpdir", System.getProperty("java.io.tmpdir")));
    Path file = Files.writeString(Files.createTempFile(directory, "leasehold", ".pem"), pem);
    file.toFile().deleteOnExit();
    options.put("ca", file.toString());
  }

  boolean isOn(String option) {
    return options.getOrDefault(option, "false").matches("(?i)true|yes|1|");
  }

  private void remove(String... names) {
    Stream.of(names).forEach(options::remove);
  }

  static String encode(String text) {
    return URLEncoder.encode(text, UTF_8).replace("+", "%20");
  }
}
