package bench;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.function.IntFunction;
import java.util.logging.Level;
import java.util.logging.Logger;
import java.util.stream.IntStream;
import leasehold.Campaign;
import leasehold.Client;
import leasehold.Fence;
import leasehold.Leasehold;
import leasehold.Mutex;
import leasehold.Reservable;

/** The Java worker of bench/survey.py, which describes its input and output. */
final class Calls {
  private static final Logger LOG = Logger.getLogger("leasehold");
  private static final String OWNER_ID = "survey";
  private static final Duration RESERVED = Duration.ofMinutes(10);

  private final String url;
  private final Client locks;
  private Fence fence;

  private Calls(String url) {
    this.url = url;
    this.locks = Leasehold.connect(url);
  }

  public static void main(String[] arguments) throws Exception {
    // Otherwise each election would be logged.
    LOG.setLevel(Level.WARNING);
    var calls = new Calls(arguments[0]);
    var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      String[] words = line.split(" ");
      for (int left = Integer.parseInt(words[3]); left > 0; left--) {
        calls.call(words[0], words[1], Integer.parseInt(words[2]));
      }
      System.out.println("done:");
    }
    System.exit(0);
  }

  private void call(String feature, String name, int size) throws Exception {
    switch (feature) {
      case "mutex" -> locks.mutex(name).run(guard -> {});
      case "read" -> locks.rwLock(name).read().run(guard -> {});
      case "permit" -> locks.semaphore(name, size + 1).run(guard -> {});
      case "all" -> locks.all(list(size, nth -> name + "/" + nth)).run(guard -> {});
      case "pool" -> locks.pool(name, list(size, String::valueOf)).run(guard -> {});
      case "locked" -> locks.all(list(size, nth -> name + "/" + nth)).isLocked();
      case "job" -> locks.job(name).onceFor(UUID.randomUUID().toString()).run(guard -> {});
      case "election" -> {
        try (Campaign campaign = locks.election(name).campaign("here")) {
          campaign.elected();
        }
      }
      case "reservation" -> {
        Mutex mutex = locks.mutex(name);
        long token = mutex.reserve(Duration.ofMinutes(1)).orElseThrow();
        mutex.extendReservation(token, Duration.ofMinutes(2));
        mutex.endReservation(token);
      }
      case "listing" -> locks.inspect(name + "/");
      case "fence" -> {
        if (fence == null) {
          fence = Fence.jdbc(Worker.pool(url));
          fence.createTable();
        }
        fence.run(list(size, nth -> "exclusive:" + (nth + 1) + ":" + name + "/" + nth), jdbc -> {});
      }
      default -> byOwnerId(feature.split(":")[0], feature.split(":")[1], name, size);
    }
  }

  private void byOwnerId(String step, String kind, String name, int size) throws Exception {
    Reservable<?> lock;
    Runnable reserve;
    switch (kind) {
      case "mutex" -> {
        var mutex = locks.mutex(name);
        lock = mutex;
        reserve = () -> mutex.reserve(OWNER_ID, RESERVED).orElseThrow();
      }
      case "permit" -> {
        var semaphore = locks.semaphore(name, size + 1);
        lock = semaphore;
        reserve = () -> semaphore.reserve(OWNER_ID, RESERVED).orElseThrow();
      }
      default -> {
        var pool = locks.pool(name, list(size, String::valueOf));
        lock = pool;
        reserve = () -> pool.reserve(OWNER_ID, RESERVED).orElseThrow();
      }
    }
    switch (step) {
      case "reserve" -> {
        reserve.run();
        lock.endReservation(OWNER_ID);
      }
      case "repeat" -> reserve.run();
      case "extend" -> lock.extendReservation(OWNER_ID, RESERVED);
      default -> lock.workUnder(OWNER_ID).run(guard -> {});
    }
  }

  private static List<String> list(int size, IntFunction<String> item) {
    return IntStream.range(0, size).mapToObj(item).toList();
  }
}
