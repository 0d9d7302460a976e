package leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;

import leasehold.TestEngine;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;

/** Application contexts with only the starter. */
final class Contexts {
  static final ApplicationContextRunner BARE =
      new ApplicationContextRunner()
          .withConfiguration(AutoConfigurations.of(LeaseholdAutoConfiguration.class));
  static final ApplicationContextRunner TESTING = BARE.withBean(TestEngine.class);

  private Contexts() {}

  static void fails(ApplicationContextRunner runner, String message) {
    runner.run(context -> assertThat(context).getFailure().hasStackTraceContaining(message));
  }
}
