package leasehold.spring;

import static leasehold.support.Await.inThread;
import static leasehold.support.Await.until;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.nio.file.Path;
import java.time.Instant;
import java.time.ZoneId;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import leasehold.Client;
import leasehold.Guard;
import leasehold.Leasehold;
import leasehold.Run;
import leasehold.TestEngine;
import leasehold.Transactions;
import leasehold.support.Servers;
import leasehold.support.Warnings;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.core.env.SystemEnvironmentPropertySource;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.scheduling.support.CronExpression;

class ScheduledTest {
  @Test
  void twoInstancesRunEachOccurrenceOnce(@TempDir Path directory) {
    List<Instant> runs = new CopyOnWriteArrayList<>();
    var instance =
        Contexts.BARE
            .withUserConfiguration(Scheduling.class)
            .withBean(
                Report.class, () -> new Report(guard -> runs.add(guard.scheduled().orElseThrow())))
            .withPropertyValues(
                "cron=* * * * * *", "leasehold.url=sqlite:" + directory.resolve("locks"));
    instance.run(first -> instance.run(second -> until(() -> runs.size() >= 3)));
    assertThat(runs).doesNotHaveDuplicates();
  }

  @Test
  void aFailureBeforeTheInterceptorHasItsGuardIsNoRun() {
    List<Guard> runs = new ArrayList<>();
    Contexts.TESTING
        .withBean(Report.class, () -> new Report(runs::add))
        .withPropertyValues("cron=0 7 3 1 7 *")
        .run(
            context -> {
              Report report = context.getBean(Report.class);
              Transactions.install(
                  new Transactions() {
                    @Override
                    public Runnable watchEntities() {
                      throw new IllegalStateException("broken");
                    }
                  });
              assertThatThrownBy(report::run).hasMessage("broken");
              Transactions.install(SpringTransactions.INSTANCE);
              assertThat(context.getBean(Client.class).inspect("")).isEmpty();
              report.run();
              assertThat(runs).hasSize(1);
            });
  }

  @ParameterizedTest
  @CsvSource({
    "0 7 3 1 7 ?, -07-01T01:07:00Z",
    "0 7 3 L-3 7 *, -07-28T01:07:00Z",
    "0 7 3 1 7 */2, -07-01T01:07:00Z"
  })
  void aLateCallRetriesOnlyAFailure(String cron, String time) {
    List<Guard> runs = new ArrayList<>();
    Report failsFirst =
        new Report(
            guard -> {
              runs.add(guard);
              assertThat(runs).hasSizeGreaterThan(1);
            });
    Contexts.TESTING
        .withBean(Report.class, () -> failsFirst)
        .withPropertyValues("cron=" + cron)
        .run(
            context -> {
              Report report = context.getBean(Report.class);
              assertThatThrownBy(report::run).isInstanceOf(AssertionError.class);
              report.run();
              report.run();
              assertThat(runs).hasSize(2);
              Optional<String> key =
                  context.getBean(Client.class).job("report").history().get(1).key();
              assertThat(key.or(() -> runs.get(1).scheduled().map(Instant::toString)).orElseThrow())
                  .endsWith(time);
            });
  }

  @Test
  void anEngineWithoutJobsFailsTheStart() throws Exception {
    String url = Servers.url("postgres").replaceFirst("postgres", "postgres+advisory");
    Contexts.fails(
        Contexts.BARE
            .withBean(Report.class, () -> new Report(Guard::check))
            .withPropertyValues("cron=@daily", "leasehold.url=" + url),
        "Report.run");
  }

  @Test
  void oncePerAlsoSkipsTheApplicationsCalls() {
    Contexts.TESTING
        .withBean(Digest.class)
        .withPropertyValues("period=1h")
        .run(
            context -> {
              assertThat(context.getBean(Digest.class).send()).isPresent();
              assertThat(context.getBean(Digest.class).send()).isEmpty();
            });
  }

  @Test
  void twoMethodsCannotBeOneJob() {
    Contexts.fails(
        Contexts.TESTING
            .withBean(Digest.class)
            .withBean(Report.class, () -> new Report(Guard::check))
            .withPropertyValues("cron=@daily", "period=1h"),
        "give each its own name");
  }

  @Test
  void twoCronMethodsShareANameOnlyAtDisjointTimes() {
    List<String> runs = new CopyOnWriteArrayList<>();
    var both =
        Contexts.TESTING
            .withBean(Report.class, () -> new Report(guard -> runs.add("report")))
            .withBean(Cleanup.class, () -> new Cleanup(() -> runs.add("cleanup")));
    Contexts.fails(
        both.withPropertyValues("cron=0 0 2 * * *", "cleanup=0 0 1 1 1 *"), "for the same time");
    both.withPropertyValues("cron=0 0 2 * * *", "cleanup=0 30 * * * *")
        .run(context -> assertThat(context).hasNotFailed());
    both.withUserConfiguration(Scheduling.class)
        .withPropertyValues("cron=0/2 * * * * *", "cleanup=1/2 * * * * *")
        .run(
            context -> {
              assertThat(context).hasNotFailed();
              until(() -> runs.containsAll(List.of("report", "cleanup")));
            });
  }

  @ParameterizedTest
  @CsvSource({"true, 0, false, succeeded", "true, 1, true, stopped", "false, 1, false, stopped"})
  void theMethodPrecedesThePropertyAndThatTheVariable(
      boolean property, String variable, boolean failsOnStop, String end) {
    var close = new AtomicReference<Runnable>();
    var variables =
        new SystemEnvironmentPropertySource(
            "first-systemEnvironment", Map.of("LEASEHOLD_FINISHES_ON_STOP", variable));
    Contexts.TESTING
        .withBean(Report.class, () -> new Report(guard -> close.get().run()))
        .withBean(Cleanup.class, () -> new Cleanup(() -> close.get().run()))
        .withPropertyValues(
            "cron=@daily", "cleanup=0 30 0 * * *", "leasehold.finishes-on-stop=" + property)
        .withInitializer(
            context -> context.getEnvironment().getPropertySources().addFirst(variables))
        .run(
            context -> {
              try (Client client = context.getBean(TestEngine.class).connect()) {
                close.set(context::close);
                if (failsOnStop) {
                  context.getBean(Cleanup.class).run();
                } else {
                  context.getBean(Report.class).run();
                }
                assertThat(client.job("report").history().get(0).end()).contains(end);
              }
            });
  }

  @Test
  void aPollingMethodAndOneThatOnlyPreventsOverlapStartQuietly() {
    assertThat(Contexts.warnings(Contexts.TESTING.withBean(Outbox.class), "@Locked")).isZero();
  }

  @Test
  void anIntervalThatOtherWorkCanSkipWarnsAtTheStart() {
    try (var warnings = new Warnings()) {
      Contexts.TESTING
          .withBean(Digest.class)
          .withBean(Report.class, () -> new Report(Guard::check))
          .withPropertyValues("cron=@daily")
          .run(context -> assertThat(warnings.count("it is skipped whenever")).isOne());
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"0 0 3 1 7 SUN-SUN", "0 0 3 1 7 MON,7-7", "0 0 3 ? 7 2"})
  void weekdaysAreReadAsInSpring(String cron) {
    List<Instant> runs = new ArrayList<>();
    Instant start = Instant.now();
    Contexts.TESTING
        .withBean(
            Report.class, () -> new Report(guard -> runs.add(guard.scheduled().orElseThrow())))
        .withPropertyValues("cron=" + cron)
        .run(context -> context.getBean(Report.class).run());
    var next = CronExpression.parse(cron).next(runs.get(0).atZone(ZoneId.of("Europe/Berlin")));
    assertThat(next.toInstant()).isAfter(start);
  }

  @Test
  void droppedWorkIsReported() {
    try (var warnings = new Warnings()) {
      Contexts.TESTING
          .withBean(Failing.class)
          .run(
              context -> {
                assertThatThrownBy(context.getBean(Failing.class)::run).hasMessage("hiccup");
                assertThat(warnings.count("a retry is skipped")).isOne();
                context.getBean(Failing.class).run();
                warnings.await("`invoices`");
              });
    }
  }

  @Test
  void closingTheContextStopsARun(@TempDir Path directory) {
    String url = "sqlite:" + directory.resolve("locks");
    var close = new AtomicReference<Runnable>();
    Contexts.BARE
        .withBean(Report.class, () -> new Report(guard -> close.get().run()))
        .withPropertyValues("cron=@daily", "leasehold.url=" + url)
        .run(
            context -> {
              close.set(context::close);
              context.getBean(Report.class).run();
            });
    try (Client client = Leasehold.connect(url)) {
      Run run = client.job("report").history().get(0);
      assertThat(run.end()).contains("stopped");
      assertThat(run.scheduled()).isPresent();
    }
  }

  @Test
  void closingTheContextWaitsForARunAndClosesTheFiles(@TempDir Path directory) {
    String url = "sqlite:" + directory.resolve("locks");
    var started = new CompletableFuture<Guard>();
    var refused = new CompletableFuture<Boolean>();
    Consumer<Guard> work =
        guard -> {
          started.complete(guard);
          refused.join();
        };
    Contexts.BARE
        .withBean(Report.class, () -> new Report(work))
        .withPropertyValues("cron=@daily", "leasehold.url=" + url)
        .run(
            context -> {
              Client client = context.getBean(Client.class);
              new Thread(context.getBean(Report.class)::run).start();
              started.get();
              inThread(
                  () -> {
                    until(() -> catchThrowable(() -> client.inspect("report")) != null);
                    return refused.complete(true);
                  });
            });
    assertThat(directory.resolve("locks-peers").toFile().list()).containsOnly("turnstile");
    assertThat(directory.toFile().list()).containsOnly("locks", "locks-peers");
    try (Client client = Leasehold.connect(url)) {
      assertThat(client.job("report").history().get(0).end()).contains("stopped");
    }
  }

  static class Digest {
    @Scheduled(fixedRate = 3_600_000)
    @Locked(name = "report", oncePer = "${period:}")
    public Optional<String> send() {
      return Optional.of("sent");
    }
  }

  static class Outbox {
    @Scheduled(fixedDelay = 1000)
    @Locked(name = "outbox", skipIfBusy = true)
    public void drain() {}

    @Scheduled(fixedRate = 1000)
    @Locked(name = "outbox", atLeast = "0s", timeout = "1m")
    public void compact() {}
  }

  static class Cleanup {
    private final Runnable work;

    Cleanup(Runnable work) {
      this.work = work;
    }

    @Scheduled(cron = "${cleanup}", zone = "UTC")
    @Locked(name = "report", failsOnStop = true)
    public void run() {
      work.run();
    }
  }

  static class Failing {
    @Scheduled(fixedRate = 3_600_000)
    @Locked(name = "invoices", atLeast = "10m")
    public void run() {
      throw new IllegalStateException("hiccup");
    }
  }

  @EnableScheduling
  static class Scheduling {}

  static class Report {
    private final Consumer<Guard> work;

    Report(Consumer<Guard> work) {
      this.work = work;
    }

    @Scheduled(cron = "${cron}", zone = "Europe/Berlin")
    @Locked(name = "report")
    public void run() {
      work.accept(Guard.current());
    }
  }
}
