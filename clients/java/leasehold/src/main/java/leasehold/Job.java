package leasehold;

import java.time.Duration;
import java.time.ZoneId;
import java.time.ZoneOffset;
import java.util.List;
import java.util.Locale;
import org.jspecify.annotations.Nullable;

/**
 * Work that runs under a mutex, once for each occurrence across all hosts. An occurrence is a
 * scheduled time, a period or a key. A job does not start itself: a scheduler or other code must
 * call it. Without a schedule, a period or a key, every call runs and is recorded.
 */
public final class Job extends Options<Job> {
  Job(Request request) {
    super(request, Job::new);
  }

  /**
   * Like {@link #schedule(String, ZoneId)}, in the JVM's default zone. A call fails if it would
   * repeat a fixed local time that a host in another zone has run.
   */
  public Job schedule(String cron) {
    return schedule(cron, ZoneId.systemDefault()).withJob("timezoneIsDefault", true);
  }

  /**
   * Returns a copy that runs once for each time of a cron expression. The expression has five
   * fields, or six if it starts with a field for seconds.
   */
  public Job schedule(String cron, ZoneId zone) {
    return withJob(
        "schedule",
        Arguments.text("the schedule", cron),
        "timezone",
        ianaName(Arguments.required("the zone", zone)),
        "timezoneIsDefault",
        false);
  }

  /** Returns a copy that runs once in each period, of 1 second to 31 days. */
  public Job oncePer(Duration period) {
    return withJob("oncePerMs", Arguments.required("the period", period));
  }

  /** Returns a copy that runs once for this key. The job remembers every key. */
  public Job onceFor(String key) {
    return withJob("onceFor", Arguments.text("the key", key));
  }

  /**
   * Returns a copy that starts each occurrence at most {@code limit} times. If none of those runs
   * succeeds, later calls are refused. Set the schedule, period or key first.
   */
  public Job attempts(int limit) {
    return withJob("attempts", limit);
  }

  /**
   * Returns a copy that does not retry a run that failed or died. Set the schedule, period or key
   * first.
   */
  public Job atMostOnce() {
    return withJob("atMostOnce", true);
  }

  /** The same as {@code finishesOnStop(true)}. */
  public Job finishesOnStop() {
    return finishesOnStop(true);
  }

  /**
   * Returns a copy that declares whether the work has finished if it returns normally after an
   * interrupt or a shutdown. With false, such a run is a failed attempt. The default is {@linkplain
   * Leasehold.Builder#finishesOnStop the client's}.
   */
  public Job finishesOnStop(boolean finishes) {
    return withJob("finishesOnStop", finishes);
  }

  /**
   * Returns a copy that declares that the job is called between its scheduled times on purpose.
   * Otherwise, a call that is skipped long after its scheduled time logs a warning. Set the
   * schedule first.
   */
  public Job polling() {
    return withJob("polling", true);
  }

  /** Like {@link #call(Duration, Work)}, and waits without a limit. */
  public <T extends @Nullable Object, E extends Throwable> Result<T> call(Work<Guard, T, E> work)
      throws E, InterruptedException {
    return attempt(request, work);
  }

  /**
   * Runs the work as {@link Lockable#call(Duration, Work)} does, unless another run has completed
   * this occurrence or is working on it. An exception is recorded as a failure, and rethrown.
   */
  public <T extends @Nullable Object, E extends Throwable> Result<T> call(
      Duration timeout, Work<Guard, T, E> work) throws E, InterruptedException {
    return attempt(request.timeout(timeout), work);
  }

  /** Like {@link #call(Work)}, without a value. */
  public <E extends Throwable> Status run(Action<Guard, E> action) throws E, InterruptedException {
    return call(Block.asWork(action)).status();
  }

  /** Like {@link #call(Duration, Work)}, without a value. */
  public <E extends Throwable> Status run(Duration timeout, Action<Guard, E> action)
      throws E, InterruptedException {
    return call(timeout, Block.asWork(action)).status();
  }

  /** Returns the recent runs, oldest first. */
  public List<Run> history() {
    return query("history").list(Run::new);
  }

  /** Removes the history, so that the next call runs. Returns whether there was one. */
  public boolean forget() {
    return query("forget").isTrue();
  }

  private Json query(String what) {
    return request.client().query("what", what, "name", request.names().get(0));
  }

  private Job withJob(Object... fields) {
    return with("job", request.spec().get("job").with(fields));
  }

  private static <T extends @Nullable Object, E extends Throwable> Result<T> attempt(
      Request request, Work<Guard, T, E> work) throws E, InterruptedException {
    Arguments.required("the work", work);
    try (Request.Reply reply = request.acquire()) {
      if (reply.isHeld()) {
        return new Result<>(Status.RAN, Block.call(reply.guard(), work));
      }
      String status = reply.result.get("occurrence").optional(Json::text).orElse("busy");
      return new Result<>(Status.valueOf(status.toUpperCase(Locale.ROOT)), null);
    }
  }

  /**
   * Returns the zone's IANA name. A fixed offset of whole hours has one too, with the opposite
   * sign: UTC+2 is {@code Etc/GMT-2}.
   */
  private static String ianaName(ZoneId zone) {
    if (zone.normalized() instanceof ZoneOffset offset && offset.getTotalSeconds() % 3600 == 0) {
      int hours = offset.getTotalSeconds() / 3600;
      return hours == 0 ? "UTC" : String.format(Locale.ROOT, "Etc/GMT%+d", -hours);
    }
    return zone.getId();
  }

  /** Whether a call ran its work, or why not. */
  public enum Status {
    /** This call ran the work. */
    RAN,
    /** An earlier run has succeeded. */
    DONE,
    /**
     * Another run still has the lock. Its process may have died, so call again if the work must not
     * be dropped.
     */
    UNFINISHED,
    /** The job runs at most once for each occurrence, and that run has failed. */
    FAILED,
    /** The job runs at most once, and that run has lost the lock without recording its end. */
    DIED,
    /** The lock is taken, but not for this occurrence. */
    BUSY
  }

  /**
   * The result of a call.
   *
   * @param <T> the work's result
   * @param status whether the work ran
   * @param value what it returned; null if it did not run
   */
  public record Result<T extends @Nullable Object>(Status status, @Nullable T value) {}
}
