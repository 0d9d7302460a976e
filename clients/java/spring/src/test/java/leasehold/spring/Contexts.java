package leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;

import leasehold.TestEngine;
import leasehold.support.Warnings;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;

/** Application contexts with only the starter. */
final class Contexts {
  static final ApplicationContextRunner BARE =
      new ApplicationContextRunner()
          .withConfiguration(AutoConfigurations.of(LeaseholdAutoConfiguration.class));
  static final ApplicationContextRunner TESTING = BARE.withBean(TestEngine.class);
  static final ApplicationContextRunner STRICT =
      TESTING.withPropertyValues("LEASEHOLD_CHECKS=strict");

  private Contexts() {}

  static void fails(ApplicationContextRunner runner, String message) {
    runner.run(context -> assertThat(context).getFailure().hasStackTraceContaining(message));
  }

  /** Starts the context, and counts its warnings with this text. */
  static long warnings(ApplicationContextRunner runner, String text) {
    try (var warnings = new Warnings()) {
      runner.run(context -> assertThat(context).hasNotFailed());
      return warnings.count(text);
    }
  }
}
