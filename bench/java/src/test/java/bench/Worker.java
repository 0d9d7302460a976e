package bench;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.zaxxer.hikari.HikariDataSource;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Collections;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicLong;
import leasehold.Leasehold;

/** A Java process of bench/compare.py, which describes its input and output. Tasks are threads. */
final class Worker {
  private interface Locks {
    AutoCloseable acquire(String name) throws Exception;
  }

  private Worker() {}

  public static void main(String[] arguments) throws Exception {
    Locks locks = connect(arguments[0], arguments[1]);
    String name = arguments[2];
    int tasks = Integer.parseInt(arguments[3]);
    // Daemon threads let the process end after a failure.
    var threads =
        Executors.newFixedThreadPool(
            tasks,
            task -> {
              var thread = new Thread(task);
              thread.setDaemon(true);
              return thread;
            });
    var serial = new AtomicLong();
    var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      String[] words = line.split(" ");
      long end = Long.parseLong(words[0]);
      long pauseMillis = words.length > 1 ? Long.parseLong(words[1]) : 0;
      Callable<StringBuilder> task =
          () -> {
            var own = new StringBuilder();
            while (System.nanoTime() < end) {
              AutoCloseable hold =
                  locks.acquire(name.endsWith("/") ? name + serial.getAndIncrement() : name);
              own.append(' ').append(System.nanoTime());
              hold.close();
              if (pauseMillis > 0) {
                Thread.sleep(pauseMillis);
              }
            }
            return own;
          };
      var times = new StringBuilder("times:");
      for (var finished : threads.invokeAll(Collections.nCopies(tasks, task))) {
        times.append(finished.get());
      }
      System.out.println(times);
    }
    System.exit(0);
  }

  static HikariDataSource pool(String url) {
    var at = URI.create(url);
    var pool = new HikariDataSource();
    String driver = at.getScheme().equals("postgres") ? "postgresql" : "mariadb";
    pool.setJdbcUrl("jdbc:" + driver + "://" + at.getHost() + ":" + at.getPort() + at.getPath());
    pool.setUsername(at.getUserInfo());
    return pool;
  }

  private static Locks connect(String library, String url) throws SQLException {
    switch (library) {
      case "leasehold":
        var client = Leasehold.connect(url);
        return name -> client.mutex(name).acquire(Duration.ofSeconds(5));
      case "Redisson", "Redisson's fair lock":
        var redisson = Peers.redisson(url);
        return name -> {
          var lock =
              library.equals("Redisson") ? redisson.getLock(name) : redisson.getFairLock(name);
          lock.lock();
          return lock::unlock;
        };
      case "ShedLock's JdbcLockProvider", "ShedLock's JdbcTemplateLockProvider":
        var pool = pool(url);
        try (var connection = pool.getConnection()) {
          connection.createStatement().execute(Peers.SHEDLOCK_TABLE);
        }
        var shedLock =
            library.contains("Template") ? Peers.shedLockForSpring(pool) : Peers.shedLock(pool);
        return name -> shedLock.apply(name).orElseThrow()::unlock;
      default:
        throw new IllegalArgumentException("unknown library: " + library);
    }
  }
}
