package leasehold;

import java.lang.ref.Reference;
import java.time.Duration;
import java.util.List;
import java.util.OptionalLong;

/** The messages that make, read, extend and end the reservations of one lock. */
record Reservations(Request request) {
  static Reservations of(Request request, long token) {
    return new Reservations(request.with("reservation", Json.of("token", token)));
  }

  static Reservations of(Request request, String ownerId) {
    Json key = Json.of("ownerId", Arguments.text("the owner id", ownerId));
    return new Reservations(request.with("reservation", key));
  }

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

  Duration extend(Duration time) {
    Arguments.required("the reservation", time);
    return request
        .client()
        .query("what", "extendReservation", "lock", request.spec(), "durationMs", time)
        .duration();
  }

  boolean end() {
    return request.client().query("what", "endReservation", "lock", request.spec()).isTrue();
  }

  List<ReservationView> read() {
    return request
        .client()
        .query("what", "reservations", "lock", request.spec())
        .list(ReservationView::new);
  }

  ReservedWork work() {
    return new ReservedWork(request);
  }
}
