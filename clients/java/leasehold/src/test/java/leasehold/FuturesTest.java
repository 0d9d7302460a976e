package leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.io.IOException;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.junit.jupiter.api.Test;

class FuturesTest extends WithEngine {
  @Test
  void orTimeoutWithdrawsTheClaim() throws Exception {
    rival.acquire();
    var guard = mutex.acquireAsync();
    var call = mutex.callAsync(CompletableFuture::completedFuture);
    claims(3);
    assertThatThrownBy(guard.orTimeout(1, TimeUnit.MILLISECONDS)::join)
        .hasCauseInstanceOf(TimeoutException.class);
    call.cancel(true);
    claims(1);
  }

  @Test
  void aTimeoutThatRacesTheGrantOrphansNoLock() throws Exception {
    for (int i = 0; i < 500; i++) {
      mutex
          .acquireAsync()
          .orTimeout(i, TimeUnit.MICROSECONDS)
          .thenAccept(Guard::close)
          .exceptionally(e -> null)
          .get();
    }
    claims(0);
  }

  @Test
  void callAsyncReleasesAfterItsDependentIsCancelled() throws Exception {
    Guard held = rival.acquire();
    var call = mutex.callAsync(CompletableFuture::completedFuture);
    call.thenApply(Guard::token).cancel(true);
    held.close();
    assertThat(call.get().isValid()).isFalse();
  }

  @Test
  void aRunningStageKeepsItsLockFromCancellationAndFromItsThread() throws Exception {
    var work = new CompletableFuture<String>();
    mutex.reentrant().call(guard -> work).cancel(true);
    assertThat(mutex.reentrant().tryAcquire()).isEmpty();
    work.complete("done");
    claims(0);
  }

  @Test
  void failuresAndLossesReachTheFuture() throws Exception {
    var failure = new IOException();
    assertThatThrownBy(
            mutex.callAsync(
                    guard -> {
                      throw failure;
                    })
                ::join)
        .hasCause(failure);
    assertThatThrownBy(mutex.callAsync(guard -> null)::join)
        .hasCauseInstanceOf(IllegalArgumentException.class);
    assertThatThrownBy(
            client.job("a").call(guard -> CompletableFuture.failedFuture(failure)).value()::join)
        .hasCause(failure);
    assertThat(client.job("a").history()).extracting(Run::succeeded).containsExactly(false);
    engine.makeLost("a");
    assertThatThrownBy(mutex.callAsync(CompletableFuture::completedFuture)::join)
        .hasCauseInstanceOf(LostException.class);
  }

  @Test
  void aCallbackMayBlockOnAnotherCall() throws Exception {
    Guard held = rival.acquire();
    var nested =
        mutex
            .acquireAsync()
            .thenApply(guard -> catchThrowable(() -> rival.acquire(Duration.ofMillis(100))));
    held.close();
    assertThat(nested.get()).isInstanceOf(BusyException.class);
  }
}
