package leasehold;

import java.nio.channels.AsynchronousCloseException;
import java.nio.channels.spi.AbstractInterruptibleChannel;
import org.jspecify.annotations.Nullable;

/**
 * Stops a job at an interrupt, even if its work catches that and returns. The JDK reports
 * interrupts only to the channel that a thread is using, so blocking I/O on another channel ends
 * the watch.
 */
final class InterruptWatch extends AbstractInterruptibleChannel {
  private static final ThreadLocal<InterruptWatch> INNERMOST = new ThreadLocal<>();

  private final Guard job;
  private final @Nullable InterruptWatch outer = INNERMOST.get();

  private InterruptWatch(Guard job) {
    this.job = job;
  }

  static <T extends @Nullable Object, E extends Throwable> T call(Guard job, Work<Guard, T, E> work)
      throws E {
    if (!job.watchesStops()) {
      return work.apply(job);
    }
    var watch = new InterruptWatch(job);
    INNERMOST.set(watch);
    watch.begin();
    try {
      return work.apply(job);
    } finally {
      try {
        watch.end(true);
      } catch (AsynchronousCloseException expected) {
        // The job has been marked.
      }
      INNERMOST.set(watch.outer);
      if (watch.outer != null) {
        watch.outer.begin();
      }
    }
  }

  @Override
  protected void implCloseChannel() {
    for (InterruptWatch watch = this; watch != null; watch = watch.outer) {
      watch.job.markStopRequested();
    }
  }
}
