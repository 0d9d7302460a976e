package leasehold;

import java.nio.channels.AsynchronousCloseException;
import java.nio.channels.spi.AbstractInterruptibleChannel;
import org.jspecify.annotations.Nullable;

/**
 * Tells a job's guard when its thread is interrupted, even if the work catches the interrupt and
 * returns. This class is a channel because the JDK reports interrupts only to the channel that a
 * thread is using. Blocking I/O on another channel therefore ends the watch.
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
    if (!job.work.watchesStops()) {
      return work.apply(job.custody.deliver());
    }
    var watch = new InterruptWatch(job);
    INNERMOST.set(watch);
    watch.begin();
    try {
      return work.apply(job.custody.deliver());
    } finally {
      try {
        watch.end(true);
      } catch (AsynchronousCloseException expected) {
        // An interrupt has closed this channel, and implCloseChannel() has told the job.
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
