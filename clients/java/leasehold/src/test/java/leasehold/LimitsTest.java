package leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.List;
import leasehold.support.Await;
import leasehold.support.Servers;
import leasehold.support.Warnings;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Extended holds, limited terms, reservations, and a campaign without its engine. */
class LimitsTest extends WithEngine {
  private static final Duration LIMIT = Duration.ofSeconds(2);
  private static final Duration HOUR = Duration.ofHours(1);

  private static void replaceAHungLeader(Client client, Client other) throws Exception {
    String name = Servers.unique();
    try (Guard extended = client.all(List.of(name + 1, name + 2)).atMost(LIMIT).acquire();
        Campaign hung =
            client.election(name).atMost(LIMIT).grace(Duration.ofMillis(200)).campaign("a")) {
      extended.extend(HOUR);
      Term term = hung.elected();
      term.extend(LIMIT);
      try (Campaign standby = other.election(name).campaign("b")) {
        assertThat(standby.elected().token()).isGreaterThan(term.token());
        assertThatThrownBy(() -> term.extend(LIMIT)).isInstanceOf(LostException.class);
      }
      Await.claims(other, name, 0);
      assertThat(hung.elected().token()).isGreaterThan(term.token());
      assertThat(extended.isValid()).isTrue();
    }
  }

  @Test
  void aHungLeaderIsReplacedAndAnExtendedHoldStays() throws Exception {
    replaceAHungLeader(client, other);
  }

  @Tag("long")
  @ParameterizedTest
  @ValueSource(strings = {"postgres", "redis", "etcd"})
  void aHungLeaderIsReplacedOnAServer(String kind) throws Exception {
    try (Client first = Leasehold.connect(Servers.url(kind));
        Client second = Leasehold.connect(Servers.url(kind))) {
      replaceAHungLeader(first, second);
    }
  }

  @Test
  void aCampaignThatKeepsTryingWaitsForItsEngine() throws Exception {
    engine.makeUnreachable();
    assertThatThrownBy(() -> client.election("e").campaign("a"))
        .isInstanceOf(UnavailableException.class);
    try (var warnings = new Warnings();
        Campaign campaign = client.election("e").keepTrying().campaign("a")) {
      assertThat(campaign.elected(Duration.ofMillis(10))).isEmpty();
      warnings.await("; retrying");
      engine.restore();
      assertThat(campaign.elected().isCurrent()).isTrue();
      warnings.await("reachable again");
    }
  }

  @Test
  void anotherClientEndsAReservationButNoGuard() throws Exception {
    long token = mutex.reserve(HOUR).orElseThrow();
    assertThat(rival.tryAcquire()).isEmpty();
    assertThat(List.of(rival.endReservation(token), rival.endReservation(token)))
        .containsExactly(true, false);
    try (Guard guard = mutex.reentrant().acquire()) {
      assertThat(mutex.reentrant().reserve(HOUR)).isEmpty();
      assertThat(rival.endReservation(guard.token())).isFalse();
      guard.extend(Duration.ZERO);
      assertThatThrownBy(() -> guard.extend(HOUR.negated()))
          .isInstanceOf(IllegalArgumentException.class);
    }
    assertThatThrownBy(() -> mutex.endReservation(-1)).hasMessageContaining("is no token");
  }
}
