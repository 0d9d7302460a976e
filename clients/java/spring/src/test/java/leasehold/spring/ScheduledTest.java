package leasehold.spring;

import static leasehold.support.Await.until;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.nio.file.Path;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Consumer;
import leasehold.Client;
import leasehold.Guard;
import leasehold.support.Servers;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;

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
