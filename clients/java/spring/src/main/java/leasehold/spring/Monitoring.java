package leasehold.spring;

import java.time.Duration;
import java.util.Map;
import java.util.TreeMap;
import leasehold.Client;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.health.autoconfigure.contributor.ConditionalOnEnabledHealthIndicator;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.context.annotation.Bean;

/**
 * The optional beans for Micrometer and Actuator. Boot 3 and 4 have their health types in different
 * packages.
 */
final class Monitoring {
  private static final Duration HEALTH_TIMEOUT = Duration.ofSeconds(3);

  private Monitoring() {}

  /** Returns the status, and adds the details. */
  private static String health(Client client, Map<String, String> details) {
    details.put("engine", client.engine());
    try {
      client.ping(HEALTH_TIMEOUT);
      return "UP";
    } catch (RuntimeException e) {
      details.put("error", e.toString());
      return "DOWN";
    }
  }

  @ConditionalOnClass(name = "io.micrometer.core.instrument.MeterRegistry")
  static final class Micrometer {
    @Bean
    Meters leaseholdMeters() {
      return new Meters();
    }
  }

  @ConditionalOnClass(name = "org.springframework.boot.actuate.health.HealthIndicator")
  static final class Boot3Health {
    @Bean
    @ConditionalOnMissingBean(name = "leaseholdHealthIndicator")
    @org.springframework.boot.actuate.autoconfigure.health.ConditionalOnEnabledHealthIndicator(
        "leasehold")
    org.springframework.boot.actuate.health.HealthIndicator leaseholdHealthIndicator(
        Client client) {
      return () -> {
        Map<String, String> details = new TreeMap<>();
        return org.springframework.boot.actuate.health.Health.status(health(client, details))
            .withDetails(details)
            .build();
      };
    }
  }

  @ConditionalOnClass(name = "org.springframework.boot.health.contributor.HealthIndicator")
  static final class Boot4Health {
    @Bean
    @ConditionalOnMissingBean(name = "leaseholdHealthIndicator")
    @ConditionalOnEnabledHealthIndicator("leasehold")
    HealthIndicator leaseholdHealthIndicator(Client client) {
      return () -> {
        Map<String, String> details = new TreeMap<>();
        return Health.status(health(client, details)).withDetails(details).build();
      };
    }
  }
}
