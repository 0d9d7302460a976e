package leasehold;

import java.lang.ref.Reference;
import java.time.Duration;
import java.util.OptionalLong;

/** The messages that make, extend and end the reservations of one lock. */
record Reservations(Request request) {
  Json reserve(Duration time) {
    return send(time, Duration.ZERO, Calls::run);
  }

  Json reserve(Duration time, Duration timeout) throws InterruptedException {
    return send(time, timeout, Calls::runInterruptibly);
  }

  private <E extends Exception> Json send(Duration time, Duration timeout, Work<Json, Json, E> run)
      throws E {
    Json query =
        Json.of("what", "reserve", "lock", request.timeout(timeout).spec())
            .with("durationMs", Arguments.required("the reservation", time));
    Client client = request.client();
    try {
      return run.apply(Json.of("op", "query", "client", client.handle(), "query", query));
    } catch (IllegalStateException e) {
      client.requireOpen();
      throw e;
    } finally {
      Reference.reachabilityFence(client);
    }
  }

  static OptionalLong token(Json result) {
    return result
        .optional(made -> OptionalLong.of(made.get("token").integer()))
        .orElse(OptionalLong.empty());
  }

  Duration extend(long token, Duration time) {
    Arguments.required("the reservation", time);
    Json left =
        request
            .client()
            .query("what", "extendReservation", "name", name(), "token", token, "durationMs", time);
    return Duration.ofMillis(left.integer());
  }

  boolean end(long token) {
    return request
        .client()
        .query("what", "endReservation", "name", name(), "token", token)
        .isTrue();
  }

  private String name() {
    return request.names().get(0);
  }
}
