package bench;

import java.io.IOException;
import java.math.BigDecimal;
import java.math.MathContext;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.TreeMap;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import leasehold.support.Child;
import leasehold.support.Database;
import leasehold.support.Servers;

/**
 * The Java library against Redisson, Curator and ShedLock, in alternating rounds after a warm-up.
 */
final class Compare {
  private static final int ROUNDS = 7;

  /**
   * The holds of each process, for each second of a round. The JIT compiler counts calls, so a
   * fixed time would leave the slower library colder.
   */
  private static final int WARM_UP_HOLDS = 30_000;

  private final double seconds;

  private Compare(double seconds) {
    this.seconds = seconds;
  }

  public static void main(String[] arguments) throws Exception {
    var compare = new Compare(arguments.length > 0 ? Double.parseDouble(arguments[0]) : 0.5);
    System.out.println(
        "| workload | peer | leasehold | the peer | ratio |\n| --- | --- | --: | --: | --: |");
    compare.row(
        "Redis: pairs/s, one thread",
        Servers.url("redis"),
        1,
        "leasehold",
        "Redisson's fenced lock");
    compare.row(
        "Redis: handoffs/s, 4 processes",
        Servers.url("redis"),
        4,
        "leasehold",
        "Redisson's fair lock");
    compare.row(
        "ZooKeeper: pairs/s, one thread", Servers.url("zookeeper"), 1, "leasehold", "Curator");
    compare.row(
        "ZooKeeper: handoffs/s, 4 processes", Servers.url("zookeeper"), 4, "leasehold", "Curator");
    Database database = Database.create("postgres");
    database.execute(Peers.SHEDLOCK_TABLE);
    compare.row(
        "PostgreSQL: successful tries/s, one thread",
        database.url() + "?user=" + database.user(),
        1,
        "leasehold's try",
        "ShedLock");
  }

  private void row(String title, String url, int processes, String library, String peer)
      throws Exception {
    List<List<Child>> teams = List.of(start(library, url, processes), start(peer, url, processes));
    double[][] rates = new double[3][ROUNDS];
    for (int round = 0; round < ROUNDS; round++) {
      for (int team : List.of(round % 2, 1 - round % 2)) {
        rates[team][round] = rate(teams.get(team), seconds);
      }
      rates[2][round] = rates[0][round] / rates[1][round];
    }
    teams.forEach(team -> team.forEach(Child::close));
    System.out.printf(
        "| %s | %s | %s | %s | %s |%n",
        title, peer, median(rates[0]), median(rates[1]), median(rates[2]));
  }

  private List<Child> start(String library, String url, int processes) throws IOException {
    String name = Servers.unique();
    List<Child> team = new ArrayList<>();
    for (int i = 0; i < processes; i++) {
      team.add(
          Child.start(Child.JAVA, Child.options(), Worker.class.getName(), library, url, name));
    }
    for (Child worker : team) {
      worker.after("ready:");
    }
    double holds = 0;
    while (holds < WARM_UP_HOLDS * seconds * processes) {
      holds += rate(team, 1);
    }
    return team;
  }

  /**
   * Among several processes, only a change of the holder counts. On Linux, they share the clock of
   * nanoTime.
   */
  private static double rate(List<Child> team, double duration) throws IOException {
    long start = System.nanoTime() + TimeUnit.MILLISECONDS.toNanos(20);
    long end = start + (long) (duration * 1e9);
    for (Child worker : team) {
      worker.send(start + " " + end);
    }
    var holders = new TreeMap<Long, Child>();
    for (Child worker : team) {
      Arrays.stream(worker.after("times:").split(" "))
          .forEach(time -> holders.put(Long.valueOf(time), worker));
    }
    List<Child> order = List.copyOf(holders.headMap(end).values());
    return IntStream.range(1, order.size())
            .filter(i -> team.size() == 1 || order.get(i) != order.get(i - 1))
            .count()
        / duration;
  }

  private static String median(double[] values) {
    Arrays.sort(values);
    var rounded = new BigDecimal(values[values.length / 2], new MathContext(3));
    return String.format(Locale.ROOT, "%,." + Math.max(0, rounded.scale()) + "f", rounded);
  }
}
