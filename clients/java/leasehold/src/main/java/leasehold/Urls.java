package leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.System.Logger.Level;
import java.net.URLEncoder;
import java.util.Locale;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Handles the forms of URL that only Java has. The engines parse the rest. No error quotes a URL,
 * which may hold a password.
 */
final class Urls {
  private static final Pattern WRAPPERS =
      Pattern.compile(
          "(?i)^(?:jdbc|r2dbc):(?:(?:p6spy|log4jdbc|otel|tracing|pool|proxy):)*([\\w+-]+):");
  private static final Pattern WITH_HOST = Pattern.compile("(?s)([\\w+:.-]+://)([^/?]*)(.*)");

  private Urls() {}

  static String unwrap(String url) {
    Matcher prefix = WRAPPERS.matcher(url.stripLeading());
    if (!prefix.find()) {
      return url;
    }
    String driver = prefix.group(1).toLowerCase(Locale.ROOT);
    String remedy =
        switch (driver) {
          case "h2", "hsqldb", "derby" -> "in tests, use `memory:` or a TestEngine";
          case "aws-wrapper" ->
              "give the writer's endpoint without `aws-wrapper:`, and IAM tokens through a"
                  + " credential callback";
          case "tc" -> "give the URL of the running container";
          case "oracle", "sqlserver", "db2" ->
              "use another engine, such as PostgreSQL, MySQL or Redis";
          default -> null;
        };
    if (remedy != null) {
      throw new IllegalArgumentException("`jdbc:" + driver + ":` cannot hold locks; " + remedy);
    }
    if (driver.equals("sqlite")) {
      Events.LOG.log(
          Level.WARNING,
          "two copies of SQLite in one process can corrupt a file that both open; if a JDBC driver"
              + " uses this file, give the locks their own, as `sqlite:PATH`");
    }
    return prefix.replaceFirst("$1:");
  }

  /** Puts the login into the URL, so that reconnecting does not depend on the JVM. */
  static String withLogin(String url, String user, String password) {
    if (user.isEmpty() && password.isEmpty() || url.matches("(?is)\\s*(memory|sqlite):.*")) {
      return url;
    }
    Matcher parts = WITH_HOST.matcher(url.stripLeading());
    if (!parts.matches()) {
      throw new IllegalArgumentException(
          "a login needs a URL with a host; write SCHEME://HOST, or leave the login out");
    }
    if (parts.group(2).contains("@")) {
      throw new IllegalArgumentException("the URL already has a login; give it in one place");
    }
    return parts.group(1)
        + encode(user)
        + (password.isEmpty() ? "" : ":" + encode(password))
        + "@"
        + parts.group(2)
        + parts.group(3);
  }

  private static String encode(String text) {
    return URLEncoder.encode(Arguments.text("the login", text), UTF_8).replace("+", "%20");
  }
}
