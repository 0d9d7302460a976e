package leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.time.Duration;
import java.time.ZoneId;
import java.util.HashMap;
import java.util.Iterator;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.stream.Stream;
import leasehold.support.Await;
import leasehold.support.Database;
import leasehold.support.Servers;
import leasehold.support.Warnings;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.io.TempDir;

/** Runs the table of scenarios that all languages share. */
class ScenariosTest {
  @TestFactory
  Stream<DynamicTest> scenarios(@TempDir Path directory) throws IOException {
    return tests(directory, needs -> !needs.contains("transaction"), null);
  }

  /** The rows whose needs are {@code wanted}. Only those with transactions use the database. */
  static Stream<DynamicTest> tests(
      Path directory, Predicate<List<String>> wanted, Database database) throws IOException {
    Json table =
        JsonParser.parse(
            Files.readAllBytes(Servers.CHECKOUT.resolve("clients/binding/scenarios.json")));
    return table.list().stream()
        .filter(row -> wanted.test(row.get("needs").list(Json::text)))
        .map(
            row ->
                DynamicTest.dynamicTest(
                    row.get("name").text(), () -> test(row, directory, database)));
  }

  private static void test(Json row, Path directory, Database database) throws Exception {
    List<String> needs = row.get("needs").list(Json::text);
    if (database != null) {
      database.execute("DELETE FROM log");
    }
    try (var scenario = new Scenario(needs, directory.resolve(Servers.unique()), database)) {
      Await.inThread(() -> scenario.run(row.get("steps").list().iterator()))
          .get(1, TimeUnit.MINUTES);
    }
    // An open client would create its database again while JUnit deletes it.
    try (var files = Files.walk(directory)) {
      assertThat(files).noneMatch(file -> file.toString().endsWith(".sock"));
    }
  }

  private static final class Scenario implements AutoCloseable {
    private final TestEngine engine = new TestEngine();
    private final Warnings warnings = new Warnings();
    private final List<Client> clients;
    private final boolean usesBlocks;
    private final Map<Object, AutoCloseable> holds = new HashMap<>();
    private final Map<Object, CompletableFuture<Guard>> started = new HashMap<>();
    private final Database database;
    private Connection connection;

    Scenario(List<String> needs, Path file, Database database) {
      this.database = database;
      clients =
          Stream.generate(
                  () ->
                      needs.contains("testing")
                          ? engine.connect()
                          : Leasehold.connect("sqlite:" + file))
              .limit(3)
              .toList();
      // A plain guard has no owner.
      usesBlocks = needs.contains("deadlock");
    }

    String run(Iterator<Json> steps) throws Exception {
      while (steps.hasNext()) {
        Json step = steps.next();
        Object actual;
        try {
          actual = perform(step, steps);
        } catch (BusyException e) {
          actual = "busy";
        } catch (LeaseholdException e) {
          actual =
              e.kind().name().charAt(0) + e.kind().name().substring(1).toLowerCase(Locale.ROOT);
        } catch (IllegalArgumentException e) {
          actual = "InvalidInput";
        } catch (IllegalStateException e) {
          String message = e.getMessage();
          actual =
              message.startsWith("deadlock")
                  ? "Deadlock"
                  : message.contains("the job") ? "refused" : "Closed";
        }
        assertThat(actual)
            .as("%s", step)
            .isEqualTo(step.has("expect") ? step.get("expect").value() : "ok");
      }
      return "held";
    }

    private Object perform(Json step, Iterator<Json> rest) throws Exception {
      Client client =
          clients.get(step.get("client").optional(Json::integer).orElse(3L).intValue() - 1);
      String name = (String) step.get("name").value();
      Object label = step.get(step.has("as") ? "as" : "hold").value();
      Json spec = step.get("lock");
      Optional<Duration> timeout = spec.get("timeoutMs").optional(Json::duration);
      switch (step.get("do").text()) {
        case "acquire":
          if (spec.get("kind").text().equals("campaign")) {
            holds.put(
                label,
                client
                    .election(spec.get("names").list().get(0).text())
                    .campaign(spec.get("payload").text()));
          } else if (usesBlocks && timeout.isEmpty()) {
            return lock(client, spec)
                .call(
                    guard -> {
                      holds.put(label, guard);
                      return run(rest);
                    });
          } else {
            holds.put(
                label,
                timeout.isEmpty()
                    ? lock(client, spec).acquire()
                    : lock(client, spec).acquire(timeout.get()));
          }
          return "held";
        case "start":
          started.put(
              label,
              timeout.isEmpty()
                  ? lock(client, spec).acquireAsync()
                  : lock(client, spec).acquireAsync(timeout.get()));
          return "ok";
        case "finish":
          try {
            holds.put(label, started.get(label).get());
          } catch (ExecutionException e) {
            throw (Exception) e.getCause();
          }
          return "held";
        case "cancel":
          return started.get(label).cancel(true) ? "ok" : "late";
        case "release":
          holds.get(label).close();
          return "ok";
        case "valid":
          return guard(label).isValid();
        case "member":
          return guard(label).member();
        case "token":
          return List.of("below", "same", "above")
              .get(1 + Long.signum(guard(label).token() - guard(step.get("other").text()).token()));
        case "claims":
          Await.claims(client, name, step.get("expect").integer());
          return step.get("expect").integer();
        case "locked":
          return lock(client, spec).isLocked();
        case "close":
          client.close();
          return "ok";
        case "elected":
          return ((Campaign) holds.get(label)).elected().isCurrent() ? "ok" : "ended";
        case "leader":
          return client.election(name).leader().map(Election.Leader::address).orElse("none");
        case "job":
          return job(client.job(name), step.get("job"), step.get("body"));
        case "history":
          return client.job(name).history().stream().map(run -> run.end().orElseThrow()).toList();
        case "warned":
          warnings.await(step.get("text").text());
          return "ok";
        case "fault":
          Map<String, Consumer<String>> faults =
              Map.of(
                  "busy",
                  engine::makeBusy,
                  "lost",
                  engine::makeLost,
                  "unreachable",
                  engine::makeUnreachable,
                  "null",
                  engine::restore);
          faults.get(String.valueOf(step.get("fault").value())).accept(name);
          return "ok";
        case "transaction":
          return transaction(client, step);
        case "sql":
          connection.createStatement().execute(step.get("sql").text());
          return "ok";
        case "use":
          holds.put(label, use(lock(client, spec), step));
          return "held";
        case "repeat":
          return repeat(client, step);
        case "stored":
          return database.number("SELECT count(*) FROM log");
        default:
          throw new AssertionError("unknown step: " + step);
      }
    }

    private String transaction(Client client, Json step) throws Exception {
      try (Guard guard = client.mutex(Servers.unique()).acquire()) {
        return Fence.jdbc(database.source())
            .call(
                guard,
                fenced -> {
                  connection = fenced;
                  run(step.get("body").list().iterator());
                  if (step.get("end").text().equals("rollback")) {
                    throw new IOException();
                  }
                  return "committed";
                });
      } catch (IOException e) {
        return "rolledBack";
      }
    }

    private Guard use(Lockable<?> lock, Json step) throws Exception {
      Optional<Duration> timeout = step.get("lock").get("timeoutMs").optional(Json::duration);
      try (Guard guard = timeout.isEmpty() ? lock.acquire() : lock.acquire(timeout.get())) {
        connection.createStatement().execute(step.get("sql").text());
        return guard;
      }
    }

    private String repeat(Client client, Json step) throws Exception {
      Duration limit = step.get("forMs").optional(Json::duration).orElse(Duration.ofMinutes(1));
      String name = step.get("lock").get("names").list().get(0).text();
      for (long n = 0, start = System.nanoTime();
          System.nanoTime() - start < limit.toNanos();
          n++) {
        try {
          use(client.mutex(name.replace("{n}", Long.toString(n))), step);
        } catch (LostException expected) {
          // The transaction has given way.
        }
        Thread.sleep(100);
        if (started.get(step.get("hold").text()).isDone()) {
          return "held";
        }
      }
      return "waiting";
    }

    private Guard guard(Object label) {
      return (Guard) holds.get(label);
    }

    private static Lockable<?> lock(Client client, Json spec) {
      List<String> names = spec.get("names").list(Json::text);
      return switch (spec.get("kind").text()) {
        case "mutex" -> configure(client.mutex(names.get(0)), spec);
        case "read" -> configure(client.rwLock(names.get(0)).read(), spec);
        case "write" -> configure(client.rwLock(names.get(0)).write(), spec);
        case "permits" ->
            configure(
                client
                    .semaphore(names.get(0), (int) spec.get("capacity").integer())
                    .permits((int) spec.get("weight").integer()),
                spec);
        case "all" -> configure(client.all(names), spec);
        case "pool" ->
            configure(client.pool(names.get(0), spec.get("members").list(Json::text)), spec);
        default -> throw new AssertionError("unknown lock: " + spec);
      };
    }

    private static <S extends Lockable<S>> S configure(S plain, Json spec) {
      S lock = spec.get("reentrant").isTrue() ? plain.reentrant() : plain;
      lock = spec.get("endsWithBlock").isTrue() ? lock.endsWithBlock() : lock;
      lock = spec.get("ttlMs").optional(Json::duration).map(lock::ttl).orElse(lock);
      lock = spec.get("atLeastMs").optional(Json::duration).map(lock::atLeast).orElse(lock);
      return spec.get("atMostMs").optional(Json::duration).map(lock::atMost).orElse(lock);
    }

    private String job(Job plain, Json spec, Json body) throws Exception {
      ZoneId zone = ZoneId.of(spec.get("timezone").optional(Json::text).orElse("UTC"));
      Job job = spec.has("schedule") ? plain.schedule(spec.get("schedule").text(), zone) : plain;
      job = spec.get("onceFor").optional(Json::text).map(job::onceFor).orElse(job);
      job = spec.get("oncePerMs").optional(Json::duration).map(job::oncePer).orElse(job);
      job =
          spec.get("attempts")
              .optional(limit -> (int) limit.integer())
              .map(job::attempts)
              .orElse(job);
      job = spec.get("finishesOnStop").isTrue() ? job.finishesOnStop() : job;
      job = spec.get("polling").isTrue() ? job.polling() : job;
      job = spec.get("atMostOnce").isTrue() ? job.atMostOnce() : job;
      try {
        return job.run(
                Duration.ZERO,
                guard -> {
                  if (body.value() instanceof List) {
                    run(body.list().iterator());
                  } else if (body.text().equals("fail")) {
                    throw new IOException();
                  } else if (body.text().equals("stop")) {
                    Thread.currentThread().interrupt();
                  }
                })
            .name()
            .toLowerCase(Locale.ROOT);
      } catch (IOException e) {
        return "threw";
      } finally {
        Thread.interrupted();
      }
    }

    @Override
    public void close() {
      // `Client.close` would leave a lock with the thread or the future that has acquired it.
      started.values().stream()
          .filter(future -> !future.cancel(true) && !future.isCompletedExceptionally())
          .forEach(future -> holds.put(future, future.join()));
      // A scenario may have lost a lock on purpose.
      holds.values().forEach(hold -> catchThrowable(hold::close));
      clients.forEach(client -> client.closeWhenIdle(Duration.ofMinutes(1)));
      engine.close();
      warnings.close();
    }
  }
}
