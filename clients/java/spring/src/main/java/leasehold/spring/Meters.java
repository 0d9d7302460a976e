package leasehold.spring;

import io.micrometer.core.instrument.FunctionCounter;
import io.micrometer.core.instrument.Gauge;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Tag;
import io.micrometer.core.instrument.Timer;
import io.micrometer.core.instrument.binder.MeterBinder;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import leasehold.Leasehold;
import leasehold.Metric;
import org.springframework.context.event.ContextClosedEvent;

/**
 * Copies the native library's metrics to Micrometer every second. In Prometheus, they have the
 * names that the alert rules use.
 */
final class Meters implements MeterBinder, CloseListener, AutoCloseable {
  private final List<Runnable> copies = new ArrayList<>();
  private final ScheduledExecutorService poller =
      Executors.newSingleThreadScheduledExecutor(
          task -> {
            Thread thread = new Thread(task, "leasehold-metrics");
            thread.setDaemon(true);
            return thread;
          });

  @Override
  public synchronized void bindTo(MeterRegistry registry) {
    Map<List<Object>, Consumer<Metric>> series = new HashMap<>();
    Runnable copy =
        () -> {
          for (Metric metric : Leasehold.metrics()) {
            series
                .computeIfAbsent(
                    List.of(metric.name(), metric.labels()), key -> register(registry, metric))
                .accept(metric);
          }
        };
    copy.run();
    copies.add(copy);
    if (copies.size() == 1) {
      poller.scheduleWithFixedDelay(this::copyAll, 1, 1, TimeUnit.SECONDS);
    }
  }

  private synchronized void copyAll() {
    copies.forEach(Runnable::run);
  }

  /**
   * Copies the metrics once more, because Boot closes the registries on this event, and they then
   * publish for the last time.
   */
  @Override
  public void onApplicationEvent(ContextClosedEvent event) {
    copyAll();
  }

  @Override
  public void close() {
    poller.shutdownNow();
  }

  private static Consumer<Metric> register(MeterRegistry registry, Metric metric) {
    String name =
        metric.name().replaceFirst("_total$|(?<=_duration)_seconds$", "").replace('_', '.');
    List<Tag> tags =
        metric.labels().entrySet().stream()
            .map(label -> Tag.of(label.getKey(), label.getValue()))
            .toList();
    if (metric.type().equals("histogram")) {
      long[] bounds = metric.buckets().keySet().stream().mapToLong(Meters::nanos).toArray();
      Duration[] objectives =
          Arrays.stream(bounds).mapToObj(Duration::ofNanos).toArray(Duration[]::new);
      return new Histogram(
          Timer.builder(name)
              .description(metric.help())
              .tags(tags)
              .serviceLevelObjectives(objectives)
              .register(registry),
          bounds);
    }
    var latest = new AtomicReference<>(metric);
    if (metric.type().equals("counter")) {
      FunctionCounter.builder(name, latest, each -> each.get().value())
          .description(metric.help())
          .tags(tags)
          .register(registry);
    } else {
      Gauge.builder(name, latest, each -> each.get().value())
          .description(metric.help())
          .tags(tags)
          .register(registry);
    }
    return latest::set;
  }

  private static long nanos(double seconds) {
    return Math.round(seconds * 1e9);
  }

  /**
   * Micrometer cannot import a histogram, so this records times that have the same buckets and the
   * same sum. Only their maximum is an estimate.
   */
  private static final class Histogram implements Consumer<Metric> {
    private final Timer timer;
    private final long[] bounds;
    private final long[] recorded;
    private double recordedSum;

    Histogram(Timer timer, long[] bounds) {
      this.timer = timer;
      this.bounds = bounds;
      recorded = new long[bounds.length + 1];
    }

    @Override
    public void accept(Metric metric) {
      List<Long> cumulative = new ArrayList<>(metric.buckets().values());
      cumulative.add(metric.count());
      long[] added = new long[recorded.length];
      // The total by which the new observations exceed the lower bounds of their buckets.
      long excess = nanos(metric.value() - recordedSum);
      recordedSum = metric.value();
      for (int i = 0; i < added.length; i++) {
        added[i] = cumulative.get(i) - (i == 0 ? 0 : cumulative.get(i - 1)) - recorded[i];
        recorded[i] += added[i];
        excess -= added[i] * lowest(i);
      }
      for (int i = added.length - 1; i >= 0; i--) {
        long room = i < bounds.length ? bounds[i] - lowest(i) : Long.MAX_VALUE;
        for (long left = added[i]; left > 0; left--) {
          long share = Math.max(0, Math.min(room, excess / left));
          excess -= share;
          timer.record(lowest(i) + share, TimeUnit.NANOSECONDS);
        }
      }
    }

    private long lowest(int bucket) {
      return bucket == 0 ? 0 : bounds[bucket - 1] + 1;
    }
  }
}
