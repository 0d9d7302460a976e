package bench;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.TimeUnit;
import leasehold.Client;
import leasehold.Leasehold;
import leasehold.LeaseholdException;
import leasehold.LostException;
import leasehold.support.Await;
import leasehold.support.Database;
import leasehold.support.Servers;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.redisson.client.RedisException;

/** Checks what docs/migrating.md says about sharing a lock with each library. */
@Tag("long")
class PeersTest {
  @Test
  void redissonSharesNoLockAndFailsOnTheSameKey() throws Exception {
    String url = Servers.url("redis");
    var redisson = Peers.redisson(url);
    try (Client separate = Leasehold.connect(url);
        Client sameKey = Leasehold.connect(url + "?prefix=")) {
      for (var lock :
          List.of(
              redisson.getLock("plain"),
              redisson.getFairLock("fair"),
              redisson.getFencedLock("fenced"))) {
        lock.lock();
        assertThat(separate.mutex(lock.getName()).tryAcquire()).isPresent();
        assertThatThrownBy(sameKey.mutex(lock.getName())::tryAcquire)
            .isInstanceOf(LeaseholdException.class);
        lock.unlock();
        sameKey
            .mutex(lock.getName())
            .run(
                guard ->
                    assertThatThrownBy(lock::tryLock)
                        .isInstanceOf(RedisException.class)
                        .hasMessageContaining("WRONGTYPE"));
      }
    } finally {
      redisson.shutdown();
    }
  }

  @Test
  void aLeaseOfRedissonAndItsPortReenterAndExpire() throws Exception {
    String url = Servers.url("redis");
    var redisson = Peers.redisson(url);
    try (Client client = Leasehold.connect(url)) {
      Duration lease = Duration.ofSeconds(3);
      var theirs = redisson.getLock("leased");
      var ours = client.mutex("leased").reentrant().ttl(lease).atMost(lease);
      var outer = ours.tryAcquire(lease).orElseThrow();
      ours.tryAcquire(lease).orElseThrow().close();
      assertThat(theirs.tryLock(0, 3, TimeUnit.SECONDS) && theirs.tryLock(0, 3, TimeUnit.SECONDS))
          .isTrue();
      Await.until(() -> !theirs.isLocked() && client.inspect("leased").isEmpty());
      assertThatThrownBy(theirs::unlock).isInstanceOf(IllegalMonitorStateException.class);
      assertThatThrownBy(outer::close).isInstanceOf(LostException.class);
    } finally {
      redisson.shutdown();
    }
  }

  @Test
  void shedLockSharesNoLockInSql() throws Exception {
    Database database = Database.create("postgres");
    database.execute(Peers.SHEDLOCK_TABLE);
    try (Client client = Leasehold.connect(database.url(), database.user(), null)) {
      client
          .mutex("a")
          .run(guard -> assertThat(Peers.shedLock(database.source()).apply("a")).isPresent());
      assertThat(client.mutex("a").tryAcquire()).isPresent();
    }
  }

  @Test
  void curatorSharesItsMutex() throws Exception {
    String url = Servers.url("zookeeper");
    try (var curator = Peers.curator(url);
        Client client = Leasehold.connect(url + "/locks")) {
      var theirs = new InterProcessMutex(curator, "/locks/a");
      client.mutex("a").run(guard -> assertThat(theirs.acquire(0, TimeUnit.SECONDS)).isFalse());
      theirs.acquire();
      assertThat(client.mutex("a").tryAcquire()).isEmpty();
    }
  }
}
