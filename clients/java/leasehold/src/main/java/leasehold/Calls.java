package leasehold;

import java.lang.reflect.Method;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/** Sends messages to the native library, and waits for their results. */
final class Calls {
  /**
   * How long a platform thread stays in the native library and does its call's I/O itself, which
   * saves thread switches. The thread then waits in Java, where it can be interrupted.
   */
  private static final int NATIVE_WAIT_MILLIS = 20;

  private static final @Nullable Method IS_VIRTUAL = findIsVirtual();

  /**
   * For each pending call, the future to complete when the native library sends the event `done`.
   */
  private static final Map<Long, CompletableFuture<Boolean>> SIGNALS = new ConcurrentHashMap<>();

  /** The client of each pending acquisition. */
  private static final Map<Long, Long> ACQUIRING = new ConcurrentHashMap<>();

  private Calls() {}

  /**
   * Sends the message and waits for its result. An interrupt does not end the wait, and the
   * thread's interrupt flag stays set.
   */
  static Json run(Json message) {
    return await(message, Signal::awaitUninterruptibly);
  }

  /**
   * Sends the message and waits for its result. An interrupt cancels the call. If the call has
   * already acquired a lock that the caller has not received, that lock is released.
   */
  static Json runInterruptibly(Json message) throws InterruptedException {
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    return await(message, Signal::await);
  }

  private static <E extends Exception> Json await(Json message, Wait<E> wait) throws E {
    Json response = send(message, isVirtualThread() ? 0 : NATIVE_WAIT_MILLIS);
    if (!response.has("pending")) {
      return result(response);
    }
    long call = register(message, response);
    try {
      while (true) {
        var signal = new CompletableFuture<Boolean>();
        response = take(call, signal);
        if (!response.has("pending")) {
          return result(response);
        }
        wait.on(new Signal(signal));
      }
    } finally {
      if (response.has("pending")) {
        cancel(call);
      }
    }
  }

  /**
   * Starts a call, and returns a future of its result. If other code completes or cancels the
   * future first, the call is cancelled, and a value that still arrives is passed to {@code
   * unused}.
   */
  static <T> CompletableFuture<T> start(
      Json message, Function<Json, T> convert, Consumer<T> unused) {
    var future = new CompletableFuture<T>();
    Consumer<Json> deliver =
        response -> {
          try {
            T value = convert.apply(result(response));
            if (!future.complete(value)) {
              unused.accept(value);
            }
          } catch (RuntimeException | Error e) {
            future.completeExceptionally(e);
          }
        };
    Json response = send(message, 0);
    if (response.has("pending")) {
      long call = register(message, response);
      future.whenComplete((value, error) -> cancel(call));
      poll(call, deliver);
    } else {
      deliver.accept(response);
    }
    return future;
  }

  static CompletableFuture<Json> start(Json message) {
    return start(message, result -> result, result -> {});
  }

  private static void poll(long call, Consumer<Json> deliver) {
    var signal = new CompletableFuture<Boolean>();
    Json response = take(call, signal);
    if (response.has("pending")) {
      signal.thenRunAsync(() -> poll(call, deliver), Events::execute);
    } else {
      deliver.accept(response);
    }
  }

  /**
   * Asks for a call's result. If the call is still pending, its event `done` completes {@code
   * signal}. The signal is registered first, because that event can come before the response.
   */
  private static Json take(long call, CompletableFuture<Boolean> signal) {
    SIGNALS.put(call, signal);
    Json response = send(Json.of("op", "take", "call", call), 0);
    if (!response.has("pending")) {
      Json ok = response.get("ok");
      forget(call, ok.value() instanceof Map && (ok.has("hold") || ok.has("token")));
    }
    return response;
  }

  private static void cancel(long call) {
    send(Json.of("op", "cancel", "call", call), 0);
    forget(call, false);
  }

  private static void forget(long call, boolean isGranted) {
    SIGNALS.remove(call);
    if (ACQUIRING.remove(call) != null && !isGranted) {
      Events.onWithdrawal();
    }
  }

  private static long register(Json message, Json response) {
    long call = response.get("pending").integer();
    if (message.get("op").text().equals("acquire")
        || message.has("query") && message.get("query").has("lock")) {
      long client = message.get("client").integer();
      ACQUIRING.put(call, client);
      if (Client.isClosed(client)) {
        cancelAcquisitions(client);
      }
    }
    return call;
  }

  /** Makes the client's pending acquisitions fail. */
  static void cancelAcquisitions(long client) {
    boolean hasCancelled = false;
    for (var entry : ACQUIRING.entrySet()) {
      if (entry.getValue() == client) {
        send(Json.of("op", "cancel", "call", entry.getKey()), 0);
        onDone(entry.getKey());
        hasCancelled = true;
      }
    }
    if (hasCancelled) {
      Events.onWithdrawal();
    }
  }

  static void onDone(long call) {
    var signal = SIGNALS.remove(call);
    if (signal != null) {
      signal.complete(true);
    }
  }

  /** Makes every pending call poll for its result, in case its event was lost. */
  static void wakeAll() {
    SIGNALS.keySet().forEach(Calls::onDone);
  }

  static void drop(long handle) {
    run(Json.of("op", "drop", "handle", handle));
  }

  /** Undoes the acquisition in this result, if it has one, and waits for the engine. */
  static void undo(Json result) {
    if (result.has("hold")) {
      run(Json.of("op", "drop", "handle", result.get("hold").integer(), "wait", true));
    }
  }

  private static Json send(Json message, int waitMillis) {
    return JsonParser.parse(Native.request(message.bytes(), waitMillis));
  }

  private static Json result(Json response) {
    if (response.has("error")) {
      throw LeaseholdException.from(response.get("error"));
    }
    return response.get("ok");
  }

  /** A virtual thread must not wait in native code, where it would pin its carrier. */
  private static boolean isVirtualThread() {
    try {
      return IS_VIRTUAL != null && (Boolean) IS_VIRTUAL.invoke(Thread.currentThread());
    } catch (ReflectiveOperationException e) {
      return true;
    }
  }

  private static @Nullable Method findIsVirtual() {
    try {
      return Thread.class.getMethod("isVirtual");
    } catch (NoSuchMethodException e) {
      return null;
    }
  }

  private interface Wait<E extends Exception> {
    void on(Signal signal) throws E;
  }
}
