package leasehold;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/**
 * A request for a lock: the client, and the JSON description of the lock ({@code spec}) that is
 * sent to the native library.
 */
record Request(Client client, Json spec, End end) {
  Request(Client client, Json spec) {
    this(client, spec, End.WITH_WRITES);
  }

  /** When a lock ends if its block ends inside a transaction. */
  enum End {
    WITH_BLOCK,
    /** With the transaction, if that may have written under an exclusive lock. */
    WITH_WRITES,
    WITH_TRANSACTION
  }

  boolean isUntilCommit() {
    return end == End.WITH_TRANSACTION;
  }

  boolean isJob() {
    return kind().equals("job");
  }

  Request with(@Nullable Object... fields) {
    return new Request(client, spec.with(fields), end);
  }

  Request validated() {
    Calls.run(Json.of("op", "validate", "lock", spec));
    return this;
  }

  Request timeout(Duration timeout) {
    return with("timeoutMs", Arguments.timeout(timeout));
  }

  String kind() {
    return spec.get("kind").text();
  }

  List<String> names() {
    return spec.get("names").list(Json::text);
  }

  Json message(long owner) {
    requireStack(256);
    return Json.of("op", "acquire", "client", client.handle(), "lock", spec, "owner", owner);
  }

  /** Overflows a nearly full stack before the grant, because undoing that needs stack too. */
  private static void requireStack(int frames) {
    if (frames > 0) {
      requireStack(frames - 1);
    }
  }

  Reply acquire() throws InterruptedException {
    return acquire(Calls::runInterruptibly);
  }

  Reply acquireUninterruptibly() {
    return acquire(Calls::run);
  }

  private <E extends Exception> Reply acquire(Work<Json, Json, E> send) throws E {
    try {
      return acquire(ThreadTransactions.active(), send);
    } catch (IllegalStateException e) {
      client.requireOpen();
      throw e;
    }
  }

  private <E extends Exception> Reply acquire(List<Transaction> active, Work<Json, Json, E> send)
      throws E {
    if (isUntilCommit() && TransactionViews.current().current().isEmpty()) {
      throw new IllegalStateException(
          "untilCommit() of "
              + names()
              + " needs a transaction; with the Spring Boot starter, call it inside @Transactional"
              + " or a TransactionTemplate");
    }
    ThreadHolds.Entry holder = ThreadHolds.holder(this).orElse(null);
    Reply retaken = Retake.attempt(this, active, holder != null, send);
    if (retaken != null) {
      return retaken;
    }
    if (holder == null) {
      // Nothing may fail between the grant and its reply, so the hold is created first.
      var fresh = new Hold(ThreadHolds.newOwner(), active);
      return new Reply(this, send.apply(message(fresh.owner)), fresh, Map.of(), active);
    }
    Guard held = holder.guard();
    boolean wantsReentry = spec.has("reentrant") && held.covers(this);
    Optional<String> obstacle =
        wantsReentry ? ThreadHolds.obstacle(holder, this) : Optional.empty();
    if (obstacle.isPresent() && !spec.has("timeoutMs") && !held.isShared()) {
      throw new IllegalStateException("deadlock on " + names() + ": " + obstacle.get());
    }
    if (wantsReentry && obstacle.isEmpty() && held.handles.size() > 1) {
      Map<String, Hold> holds = new HashMap<>();
      names().forEach(name -> holds.put(name, held.hold(name)));
      return Retake.combine(this, active, holds, send);
    }
    Hold hold = held.hold(names().stream().filter(held::has).findFirst().orElseThrow());
    long owner = obstacle.isPresent() ? ThreadHolds.newOwner() : hold.owner;
    // Ask for re-entry only if this thread's guard covers the request. The same owner number may
    // have another hold, which no longer belongs to this thread because its work returned a
    // CompletionStage.
    Json result = send.apply((wantsReentry ? this : with("reentrant", null)).message(owner));
    if (obstacle.isPresent() && !result.has("hold")) {
      client.checks.keptOut(holder, obstacle.get());
      result = result.with("message", result.get("message").text() + "; " + obstacle.get());
    }
    Hold granted = result.get("reentered").isTrue() ? hold : new Hold(owner, active);
    return new Reply(this, result, granted, Map.of(), active);
  }

  /**
   * Whether this kind of lock is assumed to protect data. Semaphores and pools are not: a semaphore
   * usually limits load, and a pool assigns resources.
   */
  boolean guardsData() {
    return !kind().equals("permits") && !kind().equals("pool");
  }

  CompletableFuture<Guard> acquireAsync() {
    if (isUntilCommit()) {
      throw new IllegalStateException(
          "a transaction belongs to its thread; use untilCommit() with acquire() or call()");
    }
    long owner = ThreadHolds.newOwner();
    return Calls.start(
        validated().message(owner),
        result -> {
          var hold = new Hold(owner, List.of());
          try (var reply = new Reply(this, result, hold, Map.of(), List.of())) {
            return reply.guard().passOn().deliver();
          }
        },
        Guard::discard);
  }

  /** The result of an acquisition. Closing it undoes that, unless its guard has been delivered. */
  static final class Reply implements AutoCloseable {
    final Json result;
    private final Request request;
    private final Hold hold;
    private final Map<String, Hold> reentered;
    private final List<Transaction> around;
    private @Nullable Guard guard;

    /** A lock belongs to {@code hold}, unless {@code reentered} has another hold for its name. */
    Reply(
        Request request,
        Json result,
        Hold hold,
        Map<String, Hold> reentered,
        List<Transaction> around) {
      this.request = request;
      this.result = result;
      this.hold = hold;
      this.reentered = reentered;
      this.around = around;
    }

    /** A reply without a lock. */
    Reply(Request request, Json result) {
      this(request, result, new Hold(0, List.of()), Map.of(), List.of());
    }

    boolean isHeld() {
      return result.has("hold");
    }

    /** Creates the guard, so call this only once. */
    Guard guard() {
      if (!isHeld()) {
        throw new BusyException(result.get("message").text());
      }
      guard = new Guard(request, result, hold, reentered, around);
      // The guard is registered first, so that a concurrent close() sees it or is seen here.
      request.client.requireOpen();
      if (guard.isNewProtection()) {
        TransactionViews.current().admit(guard.names());
      }
      if (request.isUntilCommit()) {
        guard.joinTransaction();
      }
      return guard;
    }

    @Override
    public void close() {
      if (guard == null || !guard.isDelivered) {
        Calls.undo(result);
        if (guard != null) {
          guard.discard();
        }
      }
    }
  }
}
