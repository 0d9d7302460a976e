package leasehold.spring;

import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.Optional;
import java.util.stream.StreamSupport;
import leasehold.Fence;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.boot.context.properties.bind.PropertySourcesPlaceholdersResolver;
import org.springframework.boot.context.properties.source.ConfigurationPropertySource;
import org.springframework.boot.context.properties.source.ConfigurationPropertySources;
import org.springframework.boot.convert.DurationUnit;
import org.springframework.core.env.Environment;
import org.springframework.core.env.SystemEnvironmentPropertySource;

/** The settings under {@code leasehold}; spring-configuration-metadata.json describes them. */
@ConfigurationProperties("leasehold")
record LeaseholdProperties(
    @Nullable String url,
    @Nullable String username,
    @Nullable String password,
    @DefaultValue("") String schema,
    @DurationUnit(ChronoUnit.SECONDS) @Nullable Duration ttl,
    @Nullable String owner,
    boolean requireCorrectness,
    @Nullable Boolean finishesOnStop,
    boolean joinTransaction,
    @DefaultValue("true") boolean fence,
    @DefaultValue(Fence.TABLE) String fenceTable,
    @DefaultValue List<String> metricGroups) {

  /**
   * Returns {@code leasehold.finishes-on-stop}, giving the property priority over the variable
   * LEASEHOLD_FINISHES_ON_STOP. Spring's own binding would prefer the variable.
   */
  Optional<Boolean> finishesOnStop(Environment environment) {
    var binder =
        new Binder(
            withoutVariables(environment), new PropertySourcesPlaceholdersResolver(environment));
    return Optional.ofNullable(
        binder.bind("leasehold.finishes-on-stop", Boolean.class).orElse(finishesOnStop));
  }

  private static List<ConfigurationPropertySource> withoutVariables(Environment environment) {
    return StreamSupport.stream(ConfigurationPropertySources.get(environment).spliterator(), false)
        .filter(
            source -> !(source.getUnderlyingSource() instanceof SystemEnvironmentPropertySource))
        .toList();
  }

  /** Leaves out the URL and the password. */
  @Override
  public String toString() {
    return "LeaseholdProperties";
  }
}
