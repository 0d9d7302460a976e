package leasehold;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/** A client, and the binding's description of a lock. */
record Request(Client client, Json spec) {
  Request with(@Nullable Object... fields) {
    return new Request(client, spec.with(fields));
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
    return Json.of("op", "acquire", "client", client.handle(), "lock", spec, "owner", owner);
  }

  Reply acquire() throws InterruptedException {
    long owner = ThreadHolds.owner(this);
    return new Reply(this, owner, Calls.runInterruptibly(message(owner)));
  }

  Reply acquireUninterruptibly() {
    long owner = ThreadHolds.owner(this);
    return new Reply(this, owner, Calls.run(message(owner)));
  }

  CompletableFuture<Guard> acquireAsync() {
    long owner = ThreadHolds.newOwner();
    return Calls.start(
        validated().message(owner),
        result -> new Reply(this, owner, result).guard(),
        Guard::discard);
  }

  /** The result of an acquisition. Take its guard once. */
  record Reply(Request request, long owner, Json result) {
    boolean isHeld() {
      return result.has("hold");
    }

    Guard guard() {
      if (!isHeld()) {
        throw new BusyException(result.get("message").text());
      }
      return new Guard(request, owner, result);
    }

    Optional<Guard> optional() {
      return isHeld() ? Optional.of(guard()) : Optional.empty();
    }
  }
}
