package leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.OptionalLong;
import java.util.concurrent.Future;
import leasehold.support.Await;
import leasehold.support.Database;
import leasehold.support.Warnings;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class ReservationsTest extends WithEngine {
  private static final Duration HOUR = Duration.ofHours(1);

  @Test
  void aReservationWaitsAndAnInterruptedOneLeavesNothing() throws Exception {
    Guard holder = rival.acquire();
    Future<OptionalLong> interrupted = Await.inThread(() -> mutex.reserve(HOUR, HOUR));
    claims(2);
    Future<OptionalLong> waiting = Await.inThread(() -> mutex.reserve(HOUR, HOUR));
    claims(3);
    interrupted.cancel(true);
    claims(2);
    holder.close();
    long token = waiting.get().orElseThrow();
    assertThat(rival.reserve(HOUR, Duration.ofMillis(10))).isEmpty();
    assertThat(rival.extendReservation(token, Duration.ofHours(3))).hasHours(3);
    assertThat(rival.extendReservation(token, Duration.ofSeconds(1))).isGreaterThan(HOUR);
    assertThat(rival.endReservation(token)).isTrue();
    assertThatThrownBy(() -> rival.extendReservation(token, HOUR))
        .isInstanceOf(LostException.class);
    claims(0);
  }

  @Test
  void closingTheClientEndsAWait() throws Exception {
    rival.reserve(HOUR).orElseThrow();
    Future<OptionalLong> waiting = Await.inThread(() -> mutex.reserve(HOUR, HOUR));
    claims(2);
    client.close();
    assertThatThrownBy(waiting::get).hasCauseInstanceOf(IllegalStateException.class);
    claims(1);
  }

  @Test
  void permitsAndMembersCanBeReserved() throws Exception {
    Semaphore slots = client.semaphore("slots", 3);
    long token = slots.permits(2).reserve(HOUR).orElseThrow();
    assertThat(slots.permits(2).reserve(HOUR)).isEmpty();
    assertThat(slots.reserve(HOUR, HOUR)).isPresent();
    assertThat(slots.extendReservation(token, Duration.ofHours(2))).hasHours(2);
    assertThat(slots.endReservation(token)).isTrue();

    Pool pool = client.pool("gpu", List.of("x"));
    Pool.Reservation made = pool.reserve(HOUR, HOUR).orElseThrow();
    assertThat(pool.reserve(HOUR)).isEmpty();
    assertThat(other.mutex("gpu/" + made.member()).endReservation(made.token())).isTrue();
  }

  @Test
  void aWaitBehindAReservationNamesIt() throws Exception {
    rival.payload("demo").reserve(HOUR).orElseThrow();
    try (var warnings = new Warnings()) {
      assertThatThrownBy(() -> mutex.acquire(Duration.ofSeconds(1)))
          .isInstanceOf(BusyException.class)
          .hasMessageContainingAll("`a` was held by", "reserved until", "\"demo\"");
      warnings.await("\"demo\"");
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgres", "mysql", "sqlite"})
  void aWorkerFencesWithATokenOrASequencer(String kind) throws Exception {
    Database database = Database.create(kind);
    database.execute("CREATE TABLE sales (id int)");
    Fence fence = Fence.jdbc(database.source());
    fence.createTable();
    long token = rival.reserve(HOUR).orElseThrow();
    List<String> reserved = List.of(mutex.sequencer(token));
    fence.run(reserved, ReservationsTest::sell);
    mutex.endReservation(token);
    try (Guard guard = rival.acquire()) {
      fence.run(guard.sequencers(), ReservationsTest::sell);
    }
    assertThatThrownBy(() -> fence.run(reserved, ReservationsTest::sell))
        .isInstanceOf(StaleException.class);
    assertThatThrownBy(() -> fence.run(List.of("34"), ReservationsTest::sell))
        .hasMessageContaining("a sequencer looks like");
    assertThat(database.number("SELECT count(*) FROM sales")).isEqualTo(2);
  }

  private static void sell(Connection connection) throws SQLException {
    connection.createStatement().execute("INSERT INTO sales VALUES (1)");
  }
}
