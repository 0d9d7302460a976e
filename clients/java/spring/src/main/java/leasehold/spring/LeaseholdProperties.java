package leasehold.spring;

import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.List;
import leasehold.Fence;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.boot.convert.DurationUnit;

/** The settings under {@code leasehold}; spring-configuration-metadata.json describes them. */
@ConfigurationProperties("leasehold")
record LeaseholdProperties(
    @Nullable String url,
    @Nullable String username,
    @Nullable String password,
    @DurationUnit(ChronoUnit.SECONDS) @Nullable Duration ttl,
    @Nullable String owner,
    boolean requireCorrectness,
    boolean joinTransaction,
    @DefaultValue("true") boolean fence,
    @DefaultValue(Fence.TABLE) String fenceTable,
    @DefaultValue List<String> metricGroups) {

  /** Leaves out the URL and the password. */
  @Override
  public String toString() {
    return "LeaseholdProperties";
  }
}
