package leasehold;

import static leasehold.ReservationView.State.ENDING;
import static leasehold.ReservationView.State.IDLE;
import static leasehold.ReservationView.State.IN_USE;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.OptionalLong;
import java.util.concurrent.Future;
import leasehold.support.Await;
import leasehold.support.Database;
import org.junit.jupiter.api.Test;

/** Reservations that belong to an owner id, and work under a reservation. */
class OwnerIdsTest extends WithEngine {
  private static final Duration HOUR = Duration.ofHours(1);

  private static List<ReservationView.State> states(Reservable<?> lock) {
    return lock.reservations().stream().map(ReservationView::state).toList();
  }

  @Test
  void anIdDoesAllThatATokenDoesFromAnotherClient() throws Exception {
    long token = mutex.payload("demo").reserve("job 7", HOUR).orElseThrow();
    assertThat(rival.reserve("job 7", HOUR)).hasValue(token);
    assertThat(rival.reserve("job 8", HOUR)).isEmpty();
    assertThat(rival.reservations().get(0).payload()).contains("demo");
    useAndEnd(rival, "a", token);

    token = client.semaphore("slots", 3).permits(2).reserve("job 7", HOUR, HOUR).orElseThrow();
    assertThatThrownBy(() -> other.semaphore("slots", 3).reserve("job 7", HOUR))
        .hasMessageContaining("2 of 3 permits");
    useAndEnd(other.semaphore("slots", 3), "slots", token);

    Pool pool = other.pool("gpu", List.of("x", "y"));
    Pool.Reservation made =
        client.pool("gpu", List.of("x", "y")).reserve("job 7", HOUR).orElseThrow();
    assertThat(pool.reserve("job 7", HOUR, HOUR)).contains(made);
    assertThat(pool.workUnder("job 7").<String, RuntimeException>call(Guard::member))
        .isEqualTo(made.member());
    useAndEnd(pool, "gpu/" + made.member(), made.token());
  }

  private static void useAndEnd(Reservable<?> lock, String name, long token) throws Exception {
    Instant before = Instant.now();
    assertThat(lock.extendReservation("job 7", Duration.ofHours(3))).hasHours(3);
    ReservationView view = lock.reservation("job 7").orElseThrow();
    assertThat(List.of(view.name(), view.token(), view.ownerId().orElseThrow()))
        .isEqualTo(List.of(name, token, "job 7"));
    assertThat(view.until()).isAfter(before.plus(Duration.ofHours(2)));
    try (Guard guard = lock.workUnder("job 7").acquire()) {
      assertThat(guard.token()).isEqualTo(token);
      assertThat(states(lock)).containsExactly(IN_USE);
      assertThat(lock.workUnder("job 7").isLocked()).isTrue();
      assertThat(lock.workUnder("job 7").tryAcquire()).isEmpty();
    }
    assertThat(states(lock)).containsExactly(IDLE);
    assertThat(lock.workUnder("job 7").isLocked()).isFalse();
    assertThat(lock.reservation("job 8")).isEmpty();
    assertThat(lock.endReservation(String.valueOf(token))).isFalse();
    assertThat(lock.endReservation("job 7")).isTrue();
    assertThat(lock.reservations()).isEmpty();
    assertThatThrownBy(() -> lock.workUnder("job 7").acquire()).isInstanceOf(LostException.class);
    assertThatThrownBy(() -> lock.endReservation(""))
        .isInstanceOf(IllegalArgumentException.class)
        .hasMessageContaining("empty");
    assertThatThrownBy(() -> lock.endReservation(null)).hasMessageContaining("owner id is null");
  }

  @Test
  void racingCallsGetOneTokenAndAnInterruptedOneLeavesTheQueue() throws Exception {
    Guard holder = rival.acquire();
    Future<OptionalLong> interrupted = Await.inThread(() -> mutex.reserve("b", HOUR, HOUR));
    claims(2);
    Future<OptionalLong> one = Await.inThread(() -> mutex.reserve("a", HOUR, HOUR));
    Future<OptionalLong> two = Await.inThread(() -> rival.reserve("a", HOUR, HOUR));
    claims(4);
    interrupted.cancel(true);
    claims(3);
    holder.close();
    assertThat(two.get()).hasValue(one.get().orElseThrow());
    claims(1);
  }

  @Test
  void endingDuringWorkLosesTheGuardAndFreesTheLockAfterIt() throws Exception {
    long token = mutex.reserve("a", HOUR).orElseThrow();
    Guard guard = mutex.ttl(Duration.ofSeconds(6)).workUnder(token).acquire();
    assertThat(rival.endReservation("a")).isTrue();
    guard.lost().get();
    assertThat(states(rival)).containsExactly(ENDING);
    assertThat(rival.tryAcquire()).isEmpty();
    assertThatThrownBy(guard::close).isInstanceOf(LostException.class);
    assertThat(rival.reserve("a", HOUR).orElseThrow()).isGreaterThan(token);
  }

  @Test
  void endingFromInsideTheBlockDoesNotWait() {
    mutex.reserve("a", HOUR).orElseThrow();
    List<Boolean> seen = new ArrayList<>();
    Action<Guard, RuntimeException> end =
        guard ->
            seen.addAll(
                List.of(mutex.endReservation("a"), guard.isValid(), mutex.endReservation("a")));
    assertThatThrownBy(() -> mutex.ttl(HOUR).workUnder("a").run(end))
        .isInstanceOf(LostException.class);
    assertThat(seen).containsExactly(true, false, true);
    assertThat(mutex.isLocked()).isFalse();
  }

  @Test
  void onlyWorkUnderTheSameReservationReentersOrDeadlocks() throws Exception {
    long token = mutex.reserve("a", HOUR).orElseThrow();
    mutex
        .workUnder(token)
        .run(
            outer -> {
              assertThatThrownBy(() -> mutex.workUnder("a").acquire())
                  .hasMessageContaining("deadlock");
              mutex
                  .reentrant()
                  .workUnder("a")
                  .run(inner -> assertThat(inner.token()).isEqualTo(token));
              assertThatThrownBy(() -> mutex.reentrant().workUnder("b").acquire())
                  .isInstanceOf(LostException.class);
              assertThat(states(mutex)).containsExactly(IN_USE);
            });
    Semaphore slots = client.semaphore("slots", 2);
    long first = slots.reserve(HOUR).orElseThrow();
    long second = slots.reserve(HOUR).orElseThrow();
    slots
        .workUnder(first)
        .run(
            one ->
                slots
                    .workUnder(second)
                    .run(two -> assertThat(states(slots)).containsExactly(IN_USE, IN_USE)));
  }

  @Test
  void aTransactionKeepsTheGuardAndTakesItAgain() throws Exception {
    Database database = Database.create("sqlite");
    database.execute("CREATE TABLE sales (id int)");
    Fence fence = Fence.jdbc(database.source());
    fence.createTable();
    mutex.reserve("a", HOUR).orElseThrow();
    try (Guard request = client.mutex("request").acquire()) {
      fence.run(
          request,
          connection -> {
            for (int i = 0; i < 2; i++) {
              mutex
                  .workUnder("a")
                  .run(
                      guard ->
                          connection.createStatement().execute("INSERT INTO sales VALUES (1)"));
              assertThat(states(rival)).containsExactly(IN_USE);
            }
          });
    }
    assertThat(states(rival)).containsExactly(IDLE);
    mutex
        .workUnder("a")
        .run(
            guard ->
                fence.run(
                    guard,
                    connection ->
                        connection.createStatement().execute("INSERT INTO sales VALUES (1)")));
    assertThat(database.number("SELECT count(*) FROM sales")).isEqualTo(3);
  }
}
