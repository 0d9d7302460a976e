package leasehold.support;

import java.io.IOException;
import java.lang.reflect.Proxy;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.concurrent.Callable;
import javax.sql.DataSource;

/** An empty database. */
public record Database(String url, String user) {
  public static Database create(String kind) throws IOException, SQLException {
    if (kind.equals("sqlite")) {
      Path file = Files.createTempFile("leasehold", ".db");
      file.toFile().deleteOnExit();
      return new Database("jdbc:sqlite:" + file, "");
    }
    URI server = URI.create(Servers.url(kind));
    String base =
        "jdbc:"
            + (kind.equals("mysql") ? "mariadb" : "postgresql")
            + "://127.0.0.1:"
            + server.getPort();
    String name = Servers.unique();
    new Database(base + server.getPath(), server.getUserInfo()).execute("CREATE DATABASE " + name);
    return new Database(base + "/" + name, server.getUserInfo());
  }

  public Connection connect() throws SQLException {
    return DriverManager.getConnection(url, user, "");
  }

  public DataSource source() {
    return source(this::connect);
  }

  public static DataSource source(Callable<Connection> connect) {
    return (DataSource)
        Proxy.newProxyInstance(
            Database.class.getClassLoader(),
            new Class<?>[] {DataSource.class},
            (proxy, method, arguments) -> connect.call());
  }

  public void execute(String... statements) throws SQLException {
    try (Connection connection = connect();
        Statement statement = connection.createStatement()) {
      for (String sql : statements) {
        statement.execute(sql);
      }
    }
  }

  public long number(String query) throws SQLException {
    try (Connection connection = connect();
        ResultSet row = connection.createStatement().executeQuery(query)) {
      row.next();
      return row.getLong(1);
    }
  }
}
