package leasehold;

import java.time.Instant;
import org.jspecify.annotations.Nullable;

/** How the work under a guard has ended, which a job records. */
final class WorkEnd {
  volatile @Nullable String exceptionType;
  volatile boolean isStopped;

  /** Whether an interrupt or a shutdown has reached the work, which may have finished anyway. */
  volatile boolean isStopRequested;

  private final Request request;

  /**
   * Whether the JVM's shutdown counts as a request to stop this job. It does not for a job that
   * begins during the shutdown, as in a shutdown hook.
   */
  private final boolean stopsAtShutdown;

  WorkEnd(Request request) {
    this.request = request;
    stopsAtShutdown = watchesStops() && !Client.isShuttingDown();
  }

  boolean watchesStops() {
    return request.isJob() && !Boolean.TRUE.equals(finishesOnStop());
  }

  /** Returns the message that ends the guard's block. Call it on the thread that ends the work. */
  Json release(Guard guard, boolean hasFailed) {
    return Json.of(
        "op",
        "release",
        "hold",
        guard.handle,
        "failed",
        hasFailed,
        "exception",
        request.isJob() ? exceptionType : null,
        "stopped",
        request.isJob() && settleStop(guard, hasFailed),
        "onlyLoss",
        true,
        "tokenUnread",
        !guard.isTokenRead());
  }

  /**
   * Returns the job's option {@code finishesOnStop}, or else the client's; null if neither is set.
   */
  private @Nullable Boolean finishesOnStop() {
    return request
        .spec()
        .get("job")
        .get("finishesOnStop")
        .optional(Json::isTrue)
        .orElse(request.client().finishesOnStop);
  }

  /**
   * Returns whether to record the job's run as stopped. It warns if the work returned normally
   * after a request to stop, and counts as stopped only because {@code finishesOnStop} is not set.
   */
  private boolean settleStop(Guard guard, boolean hasFailed) {
    if (Thread.currentThread().isInterrupted() || stopsAtShutdown && Client.isShuttingDown()) {
      isStopRequested = true;
    }
    if (!isStopRequested || isStopped || hasFailed) {
      return isStopped || isStopRequested;
    }
    if (finishesOnStop() == null) {
      String key =
          request
              .spec()
              .get("job")
              .get("onceFor")
              .optional(Json::text)
              .or(() -> guard.scheduled().map(Instant::toString))
              .map(text -> " for `" + text + "`")
              .orElse("");
      Events.warn(
          "the job `"
              + guard.name()
              + "`"
              + key
              + " returned after a stop, so it counts as failed and may run again; if a return"
              + " means finished, set LEASEHOLD_FINISHES_ON_STOP=1 or the option finishesOnStop; if"
              + " the work gave up, throw an exception, or set that option to false");
    }
    return watchesStops();
  }
}
