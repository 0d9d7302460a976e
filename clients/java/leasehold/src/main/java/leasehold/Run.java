package leasehold;

import java.time.Duration;
import java.time.Instant;
import java.util.Optional;

/** One run of a {@link Job}. */
public final class Run {
  private final Json fields;

  Run(Json fields) {
    this.fields = fields;
  }

  /** Returns the label of the client that ran it. */
  public String owner() {
    return fields.get("owner").text();
  }

  /** Returns the token of its lock. */
  public long token() {
    return fields.get("token").integer();
  }

  /** Returns its start, on the clock of the host that ran it. */
  public Instant started() {
    return fields.get("startedMs").instant();
  }

  /** Returns the time that it was for, if its job has a schedule. */
  public Optional<Instant> scheduled() {
    return fields.get("scheduledMs").optional(Json::instant);
  }

  /** Returns how long it took, if its end is recorded. */
  public Optional<Duration> duration() {
    return fields.get("durationMs").optional(Json::duration);
  }

  /**
   * Returns how the run ended, such as {@code failed} or {@code exit 0}. The result is empty while
   * it runs, or if it died without recording its end.
   */
  public Optional<String> end() {
    return fields.get("end").optional(Json::text);
  }

  /** Returns whether it has succeeded. */
  public boolean succeeded() {
    return fields.get("succeeded").isTrue();
  }

  /** Returns its {@linkplain Job#onceFor key}. */
  public Optional<String> key() {
    return fields.get("key").optional(Json::text);
  }

  @Override
  public String toString() {
    return "Run" + fields.value();
  }
}
