package leasehold;

import static leasehold.support.Await.inThread;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

/** Closing a client frees no lock under running work. */
class CloseTest extends WithEngine {
  @Test
  void aBlockKeepsItsLockAndEverythingElseEnds() throws Exception {
    Guard own = client.mutex("own").acquire();
    client.election("leader").campaign("here").elected();
    mutex.run(
        guard -> {
          var waiting = inThread(mutex::acquire);
          var future = mutex.acquireAsync();
          claims(3);
          client.close();
          guard.check();
          assertThat(rival.isLocked()).isTrue();
          assertThat(own.isValid()).isFalse();
          assertThat(other.mutex("leader").isLocked()).isFalse();
          assertThatThrownBy(waiting::get).hasMessageContaining("has been closed");
          assertThatThrownBy(future::get).hasCauseInstanceOf(IllegalStateException.class);
          assertThatThrownBy(client.mutex("b")::acquire).hasMessageContaining("has been closed");
        });
    rival.acquire().close();
  }

  @Test
  void anotherThreadsGuardAndAStageKeepTheirLocks() throws Exception {
    var stage = new CompletableFuture<String>();
    var result = client.mutex("b").call(guard -> stage);
    try (Guard guard = mutex.acquire()) {
      inThread(
              () -> {
                client.close();
                return null;
              })
          .get();
      guard.check();
      assertThat(other.inspect("")).hasSize(2);
    }
    stage.complete("done");
    assertThat(result.get()).isEqualTo("done");
    assertThat(other.inspect("")).isEmpty();
  }
}
