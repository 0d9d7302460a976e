import com.zaxxer.hikari.HikariDataSource;
import java.lang.management.ManagementFactory;
import java.util.Arrays;
import java.util.concurrent.Callable;
import java.util.concurrent.locks.Lock;
import leasehold.Client;
import leasehold.Guard;
import leasehold.Mutex;
import leasehold.TestEngine;
import leasehold.spring.LeaseholdAutoConfiguration;
import org.springframework.boot.logging.LogLevel;
import org.springframework.boot.logging.LoggingSystem;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Compares CPU times in alternating rounds; the script `overhead` runs it. */
final class Overhead {
  private static final int ROUNDS = 41;

  public static void main(String[] arguments) throws Exception {
    LoggingSystem.get(Overhead.class.getClassLoader()).setLogLevel(null, LogLevel.WARN);
    try (var pool = new HikariDataSource();
        var context = new AnnotationConfigApplicationContext()) {
      pool.setJdbcUrl("jdbc:sqlite::memory:");
      var watched = new JdbcTransactionManager(pool);
      context.registerBean(JdbcTransactionManager.class, () -> watched);
      context.register(TestEngine.class, LeaseholdAutoConfiguration.class);
      context.refresh();
      Mutex mutex = context.getBean(Client.class).mutex("a");
      Callable<?> block = () -> mutex.call(Guard::token);
      block.call();
      compare(
          "the starter, on a transaction with one query",
          10_000,
          query(new JdbcTransactionManager(pool)),
          query(watched));
      compare("145 more frames, on call()", 300, block, () -> below(145, block));
      Lock lock = mutex.asLock();
      Callable<?> view =
          () -> {
            lock.lock();
            lock.unlock();
            return null;
          };
      compare("145 more frames, on a Lock", 300, view, () -> below(145, view));
    }
  }

  private static Callable<?> query(JdbcTransactionManager manager) {
    var jdbc = new JdbcTemplate(manager.getDataSource());
    var transaction = new TransactionTemplate(manager);
    return () -> transaction.execute(status -> jdbc.queryForObject("SELECT 1", Integer.class));
  }

  private static Object below(int frames, Callable<?> work) throws Exception {
    return frames == 0 ? work.call() : below(frames - 1, work);
  }

  private static void compare(String label, int calls, Callable<?> without, Callable<?> with)
      throws Exception {
    double[] bases = new double[ROUNDS];
    double[] ratios = new double[ROUNDS];
    // The first half warms up, and is overwritten.
    for (int round = 0; round < 2 * ROUNDS; round++) {
      int i = round % ROUNDS;
      bases[i] = micros(calls, without);
      ratios[i] = micros(calls, with) / bases[i];
    }
    Arrays.sort(bases);
    Arrays.sort(ratios);
    System.out.printf("%s: %.3f times %.1f us%n", label, ratios[ROUNDS / 2], bases[ROUNDS / 2]);
  }

  private static double micros(int calls, Callable<?> work) throws Exception {
    var threads = ManagementFactory.getThreadMXBean();
    long start = threads.getCurrentThreadCpuTime();
    for (int i = 0; i < calls; i++) {
      work.call();
    }
    return (threads.getCurrentThreadCpuTime() - start) / 1e3 / calls;
  }
}
