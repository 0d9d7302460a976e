package leasehold;

import java.lang.System.Logger.Level;
import java.security.PrivilegedAction;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.concurrent.locks.ReentrantLock;

/**
 * The thread that fetches the native library's events. It never ends, which keeps the JVM from
 * unloading the library while the library's own thread is renewing locks.
 */
final class Events {
  static final System.Logger LOG = System.getLogger("leasehold");

  private static final int SWEEP_MILLIS = 200;
  private static final long POLL_NANOS = 1_000_000;
  private static final long WITHDRAWAL_NANOS = 200_000_000;

  /** Unbounded, because one callback may wait for a lock that another will release. */
  private static final Executor CALLBACKS =
      Executors.newCachedThreadPool(task -> daemon("leasehold-callback", task));

  private static final Queue<String> UNLOGGED = new ConcurrentLinkedQueue<>();

  /** Fair, so that the exit hook gets its turn after the events in flight are dispatched. */
  private static final ReentrantLock FETCH = new ReentrantLock(true);

  /** Set by the first fence, because a plain lock must load no class that needs java.sql. */
  static volatile Runnable sweepFences = () -> {};

  /**
   * Whether the JVM is shutting down. It then waits for up to 300 ms for each thread that is in
   * native code, so the event thread polls instead. Other shutdown hooks still need its events.
   */
  private static volatile boolean isExiting;

  /** When the latest withdrawal of a waiter should have reached its engine. */
  private static volatile long withdrawn = System.nanoTime();

  /** Bounds the delay for a shutdown hook that cancels many waits in turn. */
  private static final AtomicLong DELAY_LEFT = new AtomicLong(5 * WITHDRAWAL_NANOS);

  private Events() {}

  static void start() {
    try {
      Runtime.getRuntime().addShutdownHook(daemon("leasehold-exit", Events::exit));
    } catch (IllegalStateException e) {
      // leasehold is first used in a shutdown hook.
      isExiting = true;
    }
    daemon("leasehold-events", Events::run).start();
  }

  /**
   * Logs a warning on the caller's thread. During the JVM's shutdown it also prints the warning to
   * stderr, because the logger may already be closed.
   */
  static void warn(String message) {
    LOG.log(Level.WARNING, message);
    if (Client.isShuttingDown()) {
      System.err.println("leasehold: " + message);
    }
  }

  private static void log(boolean isInfo, String message) {
    if (!isInfo) {
      UNLOGGED.add(message);
    }
    execute(
        () -> {
          LOG.log(isInfo ? Level.INFO : Level.WARNING, message);
          if (!Client.isShuttingDown()) {
            UNLOGGED.remove(message);
          }
        });
  }

  private static void exit() {
    isExiting = true;
    Calls.run(Json.of("op", "wake"));
    fetch();
    awaitWithdrawal();
    // A short program can exit before its warnings are logged, and loggers close at the exit.
    UNLOGGED.forEach(message -> System.err.println("leasehold: " + message));
  }

  /**
   * Delays the JVM's exit after a wait has ended without its lock, because the claim is withdrawn
   * in the background, and would otherwise block other waiters until it expires.
   */
  static void onWithdrawal() {
    long until = System.nanoTime() + WITHDRAWAL_NANOS;
    long added = Math.min(until - withdrawn, WITHDRAWAL_NANOS);
    withdrawn = until;
    if (isExiting && DELAY_LEFT.addAndGet(-added) >= 0) {
      awaitWithdrawal();
    }
  }

  private static void awaitWithdrawal() {
    long until = withdrawn;
    while (until - System.nanoTime() > 0) {
      LockSupport.parkNanos(POLL_NANOS);
    }
  }

  /**
   * Runs a task that may call application code on a background thread, so that it cannot block the
   * event thread.
   */
  static void execute(Runnable task) {
    try {
      CALLBACKS.execute(task);
    } catch (OutOfMemoryError e) {
      // No new thread can start. Run the task here, because without it a lock might never be
      // released.
      task.run();
    }
  }

  /**
   * Before Java 24, a thread keeps the class loaders of its creator's stack alive, unless it is
   * created in a privileged action.
   */
  @SuppressWarnings("removal")
  private static Thread daemon(String name, Runnable task) {
    PrivilegedAction<Thread> create = () -> new Thread(null, task, name, 0, false);
    Thread thread =
        Runtime.version().feature() < 24
            ? java.security.AccessController.doPrivileged(create)
            : create.run();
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
        fetch();
        if (isExiting) {
          LockSupport.parkNanos(POLL_NANOS);
        }
        if (TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - swept) >= SWEEP_MILLIS) {
          swept = System.nanoTime();
          ThreadHolds.abandonDead();
          sweepFences.run();
        }
      } catch (RuntimeException | Error e) {
        // The heap is full or the logger has failed, so nothing can be logged. Events may have been
        // lost, so the next iteration wakes all pending calls.
        hasFailed = true;
      }
    }
  }

  private static void fetch() {
    FETCH.lock();
    try {
      int waitMillis = isExiting ? 0 : SWEEP_MILLIS;
      JsonParser.parse(Native.events(waitMillis)).list().forEach(Events::dispatch);
    } finally {
      FETCH.unlock();
    }
  }

  private static void dispatch(Json event) {
    switch (event.get("event").text()) {
      case "done" -> Calls.onDone(event.get("call").integer());
      case "lost" -> Lease.onLost(event.get("hold").integer(), event.get("error"));
      case "login" ->
          execute(
              () -> Client.onLogin(event.get("client").integer(), event.get("request").integer()));
      case "log" -> log(event.get("level").text().equals("info"), event.get("message").text());
      case "wake" -> {}
      default -> LOG.log(Level.DEBUG, "unknown event: {0}", event);
    }
  }
}
