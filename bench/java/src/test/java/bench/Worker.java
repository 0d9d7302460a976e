package bench;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.zaxxer.hikari.HikariDataSource;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.concurrent.Callable;
import java.util.concurrent.TimeUnit;
import leasehold.Leasehold;
import leasehold.Mutex;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;

/**
 * One process of {@link Compare}. For each line {@code START END}, it takes the lock in a loop, and
 * prints when each hold began.
 */
final class Worker {
  private Worker() {}

  public static void main(String[] arguments) throws Exception {
    Callable<AutoCloseable> lock = connect(arguments[0], arguments[1], arguments[2]);
    lock.call().close();
    System.out.println("ready:");
    var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      long end = Long.parseLong(line.split(" ")[1]);
      TimeUnit.NANOSECONDS.sleep(Long.parseLong(line.split(" ")[0]) - System.nanoTime());
      var times = new StringBuilder("times:");
      do {
        AutoCloseable hold = lock.call();
        times.append(System.nanoTime()).append(' ');
        hold.close();
      } while (System.nanoTime() < end);
      System.out.println(times);
    }
    System.exit(0);
  }

  private static Callable<AutoCloseable> connect(String library, String url, String name) {
    switch (library) {
      case "leasehold":
        return Leasehold.connect(url).mutex(name)::acquire;
      case "leasehold's try":
        Mutex mutex = Leasehold.connect(url).mutex(name);
        return () -> mutex.tryAcquire().orElseThrow();
      case "Redisson's fenced lock":
        var fenced = Peers.redisson(url).getFencedLock(name);
        return () -> {
          fenced.lockAndGetToken();
          return fenced::unlock;
        };
      case "Redisson's fair lock":
        var fair = Peers.redisson(url).getFairLock(name);
        return () -> {
          fair.lock();
          return fair::unlock;
        };
      case "Curator":
        var recipe = new InterProcessMutex(Peers.curator(url), "/curator/" + name);
        return () -> {
          recipe.acquire();
          return recipe::release;
        };
      case "ShedLock":
        var pool = new HikariDataSource();
        pool.setJdbcUrl(url);
        var shed = Peers.shedLock(pool, name);
        return () -> shed.get().orElseThrow()::unlock;
      default:
        throw new IllegalArgumentException("unknown library: " + library);
    }
  }
}
