package leasehold;

import java.lang.System.Logger.Level;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;

/**
 * The thread that fetches the native library's events. It never ends, and so keeps the JVM from
 * unloading the library under the thread that renews.
 */
final class Events {
  static final System.Logger LOG = System.getLogger("leasehold");

  private static final int SWEEP_MILLIS = 500;

  /** Unbounded, because one callback may wait for a lock that another will release. */
  private static final Executor CALLBACKS =
      Executors.newCachedThreadPool(task -> daemon("leasehold-callback", task));

  private Events() {}

  static void start() {
    daemon("leasehold-events", Events::run).start();
  }

  /** Runs a task that calls the application. */
  static void execute(Runnable task) {
    try {
      CALLBACKS.execute(task);
    } catch (OutOfMemoryError e) {
      // No thread can start, and without the task a lock might never be released.
      task.run();
    }
  }

  private static Thread daemon(String name, Runnable task) {
    Thread thread = new Thread(null, task, name, 0, false);
    thread.setDaemon(true);
    thread.setContextClassLoader(Events.class.getClassLoader());
    return thread;
  }

  private static void run() {
    long swept = System.nanoTime();
    boolean hasFailed = false;
    while (true) {
      try {
        if (hasFailed) {
          Calls.wakeAll();
          hasFailed = false;
        }
        JsonParser.parse(Native.events(SWEEP_MILLIS)).list().forEach(Events::dispatch);
        if (TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - swept) >= SWEEP_MILLIS) {
          swept = System.nanoTime();
          ThreadHolds.abandonDead();
        }
      } catch (RuntimeException | Error e) {
        // The heap is full or the logger has failed, so nothing can be logged. Events may be
        // missing.
        hasFailed = true;
      }
    }
  }

  private static void dispatch(Json event) {
    switch (event.get("event").text()) {
      case "done" -> Calls.onDone(event.get("call").integer());
      case "lost" -> Lease.onLost(event.get("hold").integer(), event.get("error"));
      case "login" ->
          execute(
              () -> Client.onLogin(event.get("client").integer(), event.get("request").integer()));
      case "log" ->
          execute(
              () ->
                  LOG.log(
                      event.get("level").text().equals("info") ? Level.INFO : Level.WARNING,
                      event.get("message").text()));
      default -> LOG.log(Level.DEBUG, "unknown event: {0}", event);
    }
  }
}
