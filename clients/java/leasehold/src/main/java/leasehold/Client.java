package leasehold;

import java.lang.ref.Cleaner;
import java.lang.ref.Reference;
import java.lang.ref.WeakReference;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;

/**
 * A client of one engine; see {@link Leasehold#connect}. Create one for the application. A lock's
 * name has 1 to 255 bytes of UTF-8.
 */
public final class Client implements AutoCloseable {
  private static final Duration CLOSE_TIMEOUT = Duration.ofSeconds(5);
  private static final Cleaner CLEANER = Cleaner.create();
  private static final Map<Long, WeakReference<Client>> CLIENTS = new ConcurrentHashMap<>();

  final Checks checks = new Checks();
  final @Nullable Boolean finishesOnStop;
  private final long handle;
  private final String engine;
  private final @Nullable Callable<Login> credentials;
  private volatile boolean isClosed;

  Client(Json connected, @Nullable Callable<Login> credentials, @Nullable Boolean finishesOnStop) {
    long id = connected.get("client").integer();
    this.handle = id;
    this.engine = connected.get("engine").text();
    this.credentials = credentials;
    this.finishesOnStop = finishesOnStop;
    CLIENTS.put(id, new WeakReference<>(this));
    CLEANER.register(
        this,
        () -> {
          CLIENTS.remove(id);
          Calls.drop(id);
        });
  }

  /** Returns the mutex with this name. */
  public Mutex mutex(String name) {
    return new Mutex(request("mutex", name));
  }

  /** Returns the reader/writer lock with this name. */
  public RwLock rwLock(String name) {
    return new RwLock(request("write", name));
  }

  /**
   * Returns the semaphore with this name. All of its users must give the same number of permits.
   */
  public Semaphore semaphore(String name, int permits) {
    return new Semaphore(request("permits", name, "capacity", permits));
  }

  /** Returns a pool of 1 to 1,024 members, each of which is the mutex {@code NAME/MEMBER}. */
  public Pool pool(String name, Collection<String> members) {
    return new Pool(request("pool", name, "members", Arguments.texts("a member", members)));
  }

  /** Returns a handle that locks these mutexes together. */
  public MultiLock all(Collection<String> names) {
    return new MultiLock(
        new Request(this, Json.of("kind", "all", "names", Arguments.texts("a name", names)))
            .validated());
  }

  /** Returns the election with this name. */
  public Election election(String name) {
    return new Election(request("campaign", name));
  }

  /** Returns the job with this name. The job runs under the mutex of the same name. */
  public Job job(String name) {
    return new Job(request("job", name, "skips", name));
  }

  /**
   * Lists the locks that have holders or waiters and whose names start with the prefix, sorted by
   * name.
   */
  public List<LockState> inspect(String prefix) {
    return query("what", "inspect", "prefix", Arguments.text("the prefix", prefix))
        .list(LockState::new);
  }

  /** Returns the engine's name, such as {@code postgres}. */
  public String engine() {
    return engine;
  }

  /**
   * Connects if need be, and makes one round trip to the engine.
   *
   * @throws UnavailableException if there is no answer within the timeout
   */
  public void ping(Duration timeout) {
    long nanos = TimeUnit.NANOSECONDS.convert(Arguments.timeout(timeout));
    if (nanos <= 0) {
      throw new IllegalArgumentException(
          "a ping needs time for its answer; pass a timeout above 0");
    }
    try {
      var answer =
          Calls.start(Json.of("op", "query", "client", handle, "query", Json.of("what", "ping")))
              .orTimeout(nanos, TimeUnit.NANOSECONDS);
      new Signal(answer).awaitUninterruptibly();
      answer.join();
    } catch (CompletionException e) {
      throw e.getCause() instanceof RuntimeException cause
          ? cause
          : new UnavailableException(
              "the engine did not answer within "
                  + timeout.toMillis()
                  + " ms; check its address and its load",
              LeaseholdException.Outcome.NOT_APPLIED);
    } finally {
      Reference.reachabilityFence(this);
    }
  }

  /**
   * Ends the client's waits and campaigns, releases the guards that the calling thread has
   * acquired, and disconnects. Later calls throw {@link IllegalStateException}.
   *
   * <p>A lock stays with a running block, an open transaction, or the other thread or the future
   * that has acquired it. The client then disconnects in the background after the last release.
   *
   * <p>While the JVM shuts down, it acts as {@link #closeWhenIdle()}, because shutdown hooks run
   * beside threads that still work under their locks.
   *
   * @throws UnavailableException if the engine did not confirm all releases within 5 seconds; those
   *     locks expire
   */
  @Override
  public void close() {
    if (isShuttingDown()) {
      closeWhenIdle();
      return;
    }
    isClosed = true;
    List<Guard> guards = Lease.guardsOf(this);
    // Otherwise, work or a transaction may continue under a lock after this call.
    if (guards.stream().allMatch(each -> each.custody.isOnlyCallers() && !each.keepers.mayKeep())) {
      send("close", "timeoutMs", CLOSE_TIMEOUT);
      return;
    }
    closeWhenIdle();
    Calls.cancelAcquisitions(handle);
    for (Guard guard : guards) {
      try {
        if (guard.custody.isOnlyCallers()) {
          guard.close();
        }
      } catch (LostException expected) {
        // The loss has been logged.
      }
    }
    Campaign.closeAll(this);
  }

  static boolean isClosed(long handle) {
    Client client = Optional.ofNullable(CLIENTS.get(handle)).map(Reference::get).orElse(null);
    return client != null && client.isClosed;
  }

  void requireOpen() {
    if (isClosed) {
      throw new IllegalStateException("the client has been closed; connect again");
    }
  }

  /**
   * Refuses new calls, and disconnects in the background after the last guard is closed. If the JVM
   * ends first, those locks expire.
   */
  public void closeWhenIdle() {
    Calls.drop(handle);
  }

  /**
   * Like {@link #closeWhenIdle()}, but waits up to {@code timeout} until the client has
   * disconnected. It does not wait while the JVM shuts down, or inside a lock's {@code call} or
   * {@code run}.
   */
  public void closeWhenIdle(Duration timeout) {
    if (isShuttingDown()
        || ThreadHolds.first(entry -> entry.source() == ThreadHolds.Source.BLOCK).isPresent()) {
      closeWhenIdle();
    } else {
      try {
        Calls.run(Json.of("op", "close", "client", handle, "timeoutMs", timeout, "whenIdle", true));
      } finally {
        Reference.reachabilityFence(this);
      }
    }
  }

  static boolean isShuttingDown() {
    try {
      Runtime.getRuntime().removeShutdownHook(new Thread("unregistered"));
      return false;
    } catch (IllegalStateException e) {
      return true;
    }
  }

  long handle() {
    return handle;
  }

  Json send(String op, String key, Object value) {
    try {
      return Calls.run(Json.of("op", op, "client", handle, key, value));
    } finally {
      Reference.reachabilityFence(this);
    }
  }

  Json query(Object... fields) {
    return send("query", "query", Json.of(fields));
  }

  private Request request(String kind, String name, Object... fields) {
    return new Request(
            this,
            Json.of(fields).with("kind", kind, "names", List.of(Arguments.text("the name", name))))
        .validated();
  }

  static void onLogin(long handle, long request) {
    Json reply = Json.of("op", "login", "request", request);
    try {
      Callable<Login> callback =
          Optional.ofNullable(CLIENTS.get(handle))
              .map(Reference::get)
              .map(client -> client.credentials)
              .orElseThrow();
      Login login = Arguments.required("the callback's result", callback.call());
      reply = reply.with("user", login.user(), "password", login.password());
    } catch (Exception | Error e) {
      reply = reply.with("error", e.toString());
    }
    Calls.run(reply);
  }

  @Override
  public String toString() {
    return "Client[" + engine + "]";
  }
}
