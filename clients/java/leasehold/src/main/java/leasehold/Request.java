package leasehold;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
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

  boolean isShared() {
    return kind().equals("read");
  }

  /** Whether it is an exclusive lock that may protect the data of a transaction. */
  boolean protectsWrites() {
    return end != End.WITH_BLOCK && !kind().equals("permits") && !isShared();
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
    if (holder == null) {
      var reply = new Reply(this, ThreadHolds.newOwner(), null, active);
      reply.result = ask(reply.owner, active, send);
      return reply;
    }
    Guard held = holder.guard();
    boolean wantsReentry = spec.has("reentrant") && holder.covers(this);
    Optional<String> obstacle =
        wantsReentry ? ThreadHolds.obstacle(holder, this) : Optional.empty();
    if (obstacle.isPresent() && !spec.has("timeoutMs") && !held.request.isShared()) {
      throw new IllegalStateException("deadlock on " + names() + ": " + obstacle.get());
    }
    long owner = obstacle.isPresent() ? ThreadHolds.newOwner() : held.owner;
    var reply = new Reply(this, owner, held.hold, active);
    // Ask for re-entry only if this thread's guard covers the request. The same owner number may
    // have another hold, which no longer belongs to this thread because its work returned a
    // CompletionStage.
    reply.result = (wantsReentry ? this : with("reentrant", null)).ask(owner, active, send);
    if (obstacle.isPresent() && !reply.isHeld()) {
      client.checks.keptOut(holder, obstacle.get());
      String message = reply.result.get("message").text() + "; " + obstacle.get();
      reply.result = reply.result.with("message", message);
    }
    return reply;
  }

  /**
   * Sends the request together with this thread's transactions. A suspended one lends its kept
   * locks if it has written nothing.
   */
  private <E extends Exception> Json ask(
      long owner, List<Transaction> active, Work<Json, Json, E> send) throws E {
    List<Transaction> open = ThreadTransactions.current().open;
    if (open.isEmpty()) {
      return send.apply(message(owner));
    }
    List<Transaction> within = new ArrayList<>(active);
    List<Transaction> suspended = new ArrayList<>(open);
    suspended.removeAll(active);
    while (true) {
      Json result =
          send.apply(
              message(owner).with("within", handles(within), "suspended", handles(suspended)));
      if (!result.has("transaction")) {
        return result;
      }
      long keeper = result.get("transaction").integer();
      Optional<Transaction> lender =
          suspended.stream()
              .filter(each -> each.machine.handle() == keeper && each.writes().areNone())
              .findFirst();
      if (lender.isEmpty() && !spec.has("timeoutMs")) {
        throw new IllegalStateException("deadlock: " + result.get("message").text());
      }
      if (lender.isEmpty()) {
        return result;
      }
      lender.get().hasLent = true;
      suspended.remove(lender.get());
      within.add(lender.get());
    }
  }

  private static List<Long> handles(List<Transaction> transactions) {
    return transactions.stream().map(each -> each.machine.handle()).filter(id -> id != 0).toList();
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
          try (var reply = new Reply(this, owner, null, List.of())) {
            reply.result = result;
            Custody custody = reply.guard(false).custody;
            custody.isPassedOn = true;
            return custody.deliver();
          }
        },
        Guard::discard);
  }

  /**
   * The result of an acquisition. Closing it undoes that, unless its guard has been delivered. It
   * is created before the grant, because nothing may fail between the two.
   */
  static final class Reply implements AutoCloseable {
    Json result = Json.of();
    private final Request request;
    private final long owner;

    /** The hold that a re-entry would enter. */
    private final @Nullable Hold outer;

    private final List<Transaction> around;
    private @Nullable Guard guard;

    private Reply(Request request, long owner, @Nullable Hold outer, List<Transaction> around) {
      this.request = request;
      this.owner = owner;
      this.outer = outer;
      this.around = around;
    }

    boolean isHeld() {
      return result.has("hold");
    }

    /** Creates the guard, so call this only once. */
    Guard guard() {
      return guard(true);
    }

    private Guard guard(boolean isSynchronous) {
      if (!isHeld()) {
        throw new BusyException(result.get("message").text());
      }
      boolean isNew = !result.get("reentered").isTrue();
      List<String> borrowed =
          result.has("borrowed") ? result.get("borrowed").list(Json::text) : List.of();
      // After a loan, the transaction's entities can be older than the rows of a lock that it kept.
      boolean followsOthers =
          isNew || !borrowed.isEmpty() && around.stream().anyMatch(each -> each.hasLent);
      Hold hold = followsOthers ? null : borrowed.isEmpty() ? outer : keptHold(borrowed.get(0));
      guard = new Guard(request, result, owner, hold != null ? hold : new Hold(around), around);
      // The guard is registered first, so that a concurrent close() sees it or is seen here.
      request.client.requireOpen();
      if (followsOthers && request.protectsWrites()) {
        Transactions view = TransactionViews.current();
        guard.keepers.watchEntities(view);
        if (isNew && isSynchronous) {
          view.admit(guard.names());
        }
      }
      guard.keepers.beginBlock();
      return guard;
    }

    private static @Nullable Hold keptHold(String name) {
      return ThreadTransactions.current().open.stream()
          .map(transaction -> transaction.hold(name))
          .filter(Objects::nonNull)
          .findFirst()
          .orElse(null);
    }

    @Override
    public void close() {
      if (guard == null || !guard.custody.isDelivered) {
        Calls.undo(result);
        if (guard != null) {
          guard.discard();
        }
      }
    }
  }
}
