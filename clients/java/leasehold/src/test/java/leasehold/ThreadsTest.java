package leasehold;

import static leasehold.support.Await.until;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.lang.ref.WeakReference;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReadWriteLock;
import leasehold.support.Await;
import leasehold.support.Warnings;
import org.junit.jupiter.api.Test;

class ThreadsTest extends WithEngine {
  @Test
  void anInterruptThatRacesTheGrantOrphansNoLock() throws Exception {
    for (int i = 0; i < 30; i++) {
      Guard held = rival.acquire();
      Thread waiter = new Thread(new FutureTask<>(() -> mutex.call(Guard::token)));
      waiter.start();
      until(() -> waiter.getState() == Thread.State.WAITING);
      held.closeAsync();
      Thread.sleep(i % 3);
      waiter.interrupt();
      waiter.join();
      claims(0);
    }
  }

  @Test
  void anInterruptEndsAWait() throws Exception {
    rival.acquire();
    var wait = new FutureTask<>(() -> catchThrowable(mutex.asLock()::lockInterruptibly));
    Thread waiter = new Thread(wait);
    waiter.start();
    claims(2);
    waiter.interrupt();
    assertThat(wait.get()).isInstanceOf(InterruptedException.class);
    claims(1);
  }

  @Test
  void lockAndUnlockOutlastAnInterruptAndKeepIt() throws Exception {
    Guard held = rival.acquire();
    var wait =
        new FutureTask<>(
            () -> {
              mutex.asLock().lock();
              Guard.current().check();
              mutex.asLock().unlock();
              return Thread.interrupted();
            });
    Thread waiter = new Thread(wait);
    waiter.start();
    until(() -> waiter.getState() == Thread.State.WAITING);
    waiter.interrupt();
    held.close();
    assertThat(wait.get()).isTrue();
    assertThat(rival.isLocked()).isFalse();
  }

  @Test
  void aLossIsReportedByTheFutureReentryAndUnlock() throws Exception {
    Lock lock = mutex.asLock();
    lock.lock();
    var lost = Guard.current().lost();
    engine.makeLost("a");
    engine.restore("a");
    assertThat(lost.get()).isInstanceOf(LostException.class);
    assertThatThrownBy(lock::lock).isInstanceOf(LostException.class);
    assertThatThrownBy(lock::unlock).isInstanceOf(LostException.class);
    assertThat(lock.tryLock(Long.MAX_VALUE, TimeUnit.DAYS)).isTrue();
    lock.unlock();
  }

  @Test
  void aDeadThreadsLockExpiresButAGuardThatItHandedOnDoesNot() throws Exception {
    Guard handedOn =
        Await.inThread(() -> client.mutex("b").ttl(Duration.ofSeconds(10)).acquire()).get();
    try (var warnings = new Warnings()) {
      new Thread(mutex.ttl(Duration.ofSeconds(1)).asLock()::lock, "doomed").start();
      warnings.await("`doomed` has ended");
    }
    rival.acquire().close();
    assertThat(handedOn.isValid()).isTrue();
  }

  @Test
  void aThreadMayWaitForAGuardThatItHandedOn() throws Exception {
    Guard first = mutex.acquire();
    try (var warnings = new Warnings()) {
      Await.inThread(
          () -> {
            warnings.await("possible deadlock");
            return first.closeAsync();
          });
      assertThat(mutex.acquire().token()).isGreaterThan(first.token());
    }
  }

  @Test
  void viewsCountByClientNameAndThread() throws Exception {
    client.mutex("a").asLock().lock();
    long token = Guard.current().token();
    client.mutex("a").asLock().lock();
    assertThat(Guard.current().token()).isEqualTo(token);
    assertThat(rival.asLock().tryLock(-1, TimeUnit.SECONDS)).isFalse();
    assertThat(Await.inThread(() -> mutex.asLock().tryLock()).get()).isFalse();
    assertThat(Await.inThread(() -> catchThrowable(mutex.asLock()::unlock)).get())
        .isInstanceOf(IllegalMonitorStateException.class);
    mutex.asLock().unlock();
    assertThat(rival.isLocked()).isTrue();
    var released = new WeakReference<>(Guard.current());
    mutex.asLock().unlock();
    assertThat(rival.isLocked()).isFalse();
    assertThatThrownBy(mutex.asLock()::unlock).isInstanceOf(IllegalMonitorStateException.class);
    assertThatThrownBy(mutex.asLock()::newCondition)
        .isInstanceOf(UnsupportedOperationException.class);
    until(
        () -> {
          System.gc();
          return released.get() == null;
        });
  }

  @Test
  void aWriterMayReadButAReaderMayNotWrite() {
    ReadWriteLock lock = client.rwLock("a").asReadWriteLock();
    lock.readLock().lock();
    assertThatThrownBy(lock.writeLock()::lock).hasMessageContaining("deadlock");
    assertThatThrownBy(lock.writeLock()::unlock).isInstanceOf(IllegalMonitorStateException.class);
    lock.readLock().unlock();
    lock.writeLock().lock();
    lock.readLock().lock();
    lock.writeLock().unlock();
    assertThat(other.rwLock("a").write().isLocked()).isTrue();
    lock.readLock().unlock();
    assertThat(other.inspect("")).isEmpty();
  }

  @Test
  void threadsAndFuturesLoseNoUpdate() throws Exception {
    int[] count = {0};
    Work<Guard, CompletableFuture<Void>, RuntimeException> increment =
        guard -> {
          int seen = count[0];
          return CompletableFuture.runAsync(() -> count[0] = seen + 1);
        };
    List<Future<?>> calls = new ArrayList<>();
    for (int i = 0; i < 100; i++) {
      calls.add(Await.inThread(() -> mutex.call(increment).get()));
      calls.add(rival.callAsync(increment));
    }
    for (Future<?> call : calls) {
      call.get();
    }
    assertThat(count[0]).isEqualTo(200);
  }
}
