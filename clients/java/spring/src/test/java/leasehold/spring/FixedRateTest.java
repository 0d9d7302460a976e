package leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import leasehold.support.Servers;
import leasehold.support.Warnings;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.core.task.TaskExecutor;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.EnableAsync;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.scheduling.config.ScheduledTaskHolder;

/** Each test runs the scheduler's tasks twice within one period, as two instances would. */
class FixedRateTest {
  private final List<String> runs = new CopyOnWriteArrayList<>();

  private ApplicationContextRunner with(ApplicationContextRunner runner, Class<?> bean) {
    return runner
        .withUserConfiguration(Scheduling.class)
        .withBean("runs", Runs.class, () -> runs::add)
        .withBean(bean);
  }

  private static void fireTwice(ApplicationContext context) {
    for (int i = 0; i < 2; i++) {
      context
          .getBean(ScheduledTaskHolder.class)
          .getScheduledTasks()
          .forEach(task -> task.getTask().getRunnable().run());
    }
  }

  @ParameterizedTest
  @ValueSource(classes = {Digest.class, Background.class})
  void onlyTheSchedulersCallsAreOncePerPeriod(Class<?> type) {
    with(Contexts.TESTING, type)
        .run(
            context -> {
              fireTwice(context);
              assertThat(runs).hasSize(1);
              type.getMethod("run").invoke(context.getBean(type));
              assertThat(runs).hasSize(2);
            });
  }

  @Test
  void onlyASchedulerNeedsAValidRate() {
    var runner = Contexts.TESTING.withPropertyValues("rate=${missing}");
    runner
        .withBean(Runs.class, () -> runs::add)
        .withBean(Digest.class)
        .run(context -> assertThat(context).hasNotFailed());
    with(runner, Digest.class).run(context -> assertThat(context).hasFailed());
  }

  @Test
  void aCallFromAnotherScheduledMethodAlwaysRuns() {
    with(Contexts.TESTING, Digest.class)
        .withBean(Trigger.class)
        .run(
            context -> {
              fireTwice(context);
              assertThat(runs).hasSize(3);
            });
  }

  @ParameterizedTest
  @CsvSource({"least=0s, '', 0", "rate=500ms, its period, 1", "rate=32d, its period, 1"})
  void anExceptionRunsOnEveryInstance(String property, String reason, int count) {
    try (var warnings = new Warnings()) {
      with(Contexts.TESTING, Digest.class)
          .withPropertyValues(property)
          .run(FixedRateTest::fireTwice);
      assertThat(runs).hasSize(2);
      assertThat(warnings.count("each period, because " + reason)).isEqualTo(count);
    }
  }

  @Test
  void soDoSeveralNamesAndASharedName() {
    with(Contexts.TESTING, Several.class).run(FixedRateTest::fireTwice);
    assertThat(runs).hasSize(2);
    with(Contexts.TESTING, Digest.class)
        .withBean("second", Digest.class)
        .run(FixedRateTest::fireTwice);
    assertThat(runs).hasSize(6);
  }

  @Test
  void soDoesAnEngineWithoutJobs() throws Exception {
    String url = Servers.url("postgres").replaceFirst("postgres", "postgres+advisory");
    with(Contexts.BARE, Digest.class)
        .withPropertyValues("leasehold.url=" + url)
        .run(FixedRateTest::fireTwice);
    assertThat(runs).hasSize(2);
  }

  interface Runs {
    void add(String run);
  }

  @EnableScheduling
  @EnableAsync(proxyTargetClass = true)
  static class Scheduling {
    /** Runs each task on another thread, and waits for it. */
    @Bean
    TaskExecutor taskExecutor() {
      return task -> CompletableFuture.runAsync(task).join();
    }
  }

  static class Digest {
    private final Runs log;

    Digest(Runs log) {
      this.log = log;
    }

    @Scheduled(fixedRateString = "${rate:1h}", initialDelayString = "1d")
    @Locked(name = "digest", atLeast = "${least:}")
    public void run() {
      log.add("digest");
    }
  }

  static class Background {
    private final Runs log;

    Background(Runs log) {
      this.log = log;
    }

    @Async
    @Scheduled(fixedRate = 1, initialDelay = 24, timeUnit = TimeUnit.HOURS)
    @Locked("digest")
    public void run() {
      log.add("background");
    }
  }

  static class Several {
    private final Runs log;

    Several(Runs log) {
      this.log = log;
    }

    @Scheduled(fixedRateString = "1h", initialDelayString = "1d")
    @Locked({"a", "b"})
    public void run() {
      log.add("several");
    }
  }

  record Trigger(Digest digest) {
    @Scheduled(fixedRateString = "1h", initialDelayString = "1d")
    public void run() {
      digest.run();
    }
  }
}
