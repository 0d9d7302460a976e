package leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** A failure between the grant and the delivery of its guard undoes the acquisition. */
class UndoTest extends WithEngine {
  private static final Duration DAY = Duration.ofDays(1);

  private final Error failure = new Error("the view has failed");
  private final Transaction transaction = new Transaction(Transaction.Kind.WRITING, () -> false);
  private final List<Consumer<Boolean>> ends = new ArrayList<>();
  private volatile String failing = "";
  private volatile boolean isOpen = true;

  @BeforeEach
  void installView() {
    Transactions.install(
        new Transactions() {
          @Override
          public Optional<Transaction> current() {
            return isOpen ? Optional.of(transaction) : Optional.empty();
          }

          @Override
          public Runnable watchEntities() {
            pass("watchEntities");
            return () -> {};
          }

          @Override
          public void admit(List<String> names) {
            pass("admit");
          }

          @Override
          public void runAfterEnd(Consumer<Boolean> action) {
            pass("enlist");
            ends.add(action);
            pass("enlisted");
          }
        });
  }

  @AfterEach
  void removeView() {
    transaction.end(false);
    Transactions.install(new Transactions() {});
  }

  private void pass(String step) {
    if (step.equals(failing)) {
      throw failure;
    }
  }

  private void commit() {
    transaction.prepareCommit();
    isOpen = false;
    transaction.end(true);
    ends.forEach(end -> end.accept(true));
  }

  private void isUndone(ThrowingCallable call) throws Exception {
    assertThatThrownBy(call).isSameAs(failure);
    assertThat(other.inspect("")).isEmpty();
    assertThat(ThreadHolds.first(entry -> entry.isOn(client))).isEmpty();
  }

  @ParameterizedTest
  @ValueSource(strings = {"watchEntities", "admit", "enlist", "enlisted"})
  void noMinimumHoldRemainsAndTheTransactionCommits(String step) throws Exception {
    failing = step;
    Mutex lock = mutex.atLeast(DAY).untilCommit();
    isUndone(lock::acquire);
    isUndone(lock::tryAcquire);
    isUndone(() -> lock.run(Guard::check));
    isUndone(lock.asLock()::lock);
    isUndone(client.all(List.of("a", "b")).atLeast(DAY).untilCommit()::acquire);
    commit();
  }

  @Test
  void onlyANewLockThatMayProtectTheTransactionIsAdmitted() throws Exception {
    mutex.run(Guard::check);
    failing = "admit";
    mutex.reentrant().run(guard -> mutex.reentrant().run(Guard::check));
    client.mutex("b").endsWithBlock().run(Guard::check);
    client.rwLock("b").read().run(Guard::check);
    client.mutex("b").callAsync(guard -> CompletableFuture.completedFuture(1)).get();
    assertThatThrownBy(client.all(List.of("a", "c"))::acquire).isSameAs(failure);
    assertThat(other.inspect("")).map(LockState::name).containsExactly("a");
    commit();
  }

  @Test
  void everyOtherKindIsUndone() throws Exception {
    failing = "enlist";
    isUndone(client.rwLock("a").read().untilCommit()::acquire);
    isUndone(client.semaphore("a", 2).atLeast(DAY).untilCommit()::acquire);
    isUndone(client.pool("a", List.of("1")).atLeast(DAY).untilCommit()::acquire);
  }

  @Test
  void anAsynchronousCallIsUndone() throws Exception {
    failing = "watchEntities";
    Guard held = other.semaphore("a", 1).acquire();
    var waiting = mutex.atLeast(DAY).acquireAsync();
    claims(2);
    held.close();
    assertThatThrownBy(waiting::join).cause().isSameAs(failure);
    assertThat(rival.isLocked()).isFalse();
  }

  @ParameterizedTest
  @ValueSource(strings = {"watchEntities", "admit", "enlisted"})
  void aJobHasNotRun(String step) throws Exception {
    failing = step;
    Job job = client.job("a").onceFor("monday").atLeast(DAY);
    isUndone(() -> job.untilCommit().run(Guard::check));
    commit();
    failing = "";
    assertThat(job.history()).allMatch(run -> run.end().isEmpty());
    assertThat(job.run(Guard::check)).isEqualTo(Job.Status.RAN);
  }

  @ParameterizedTest
  @ValueSource(strings = {"enlist", "enlisted"})
  void theOuterHoldStays(String step) throws Exception {
    try (Guard outer = mutex.reentrant().acquire()) {
      failing = step;
      assertThatThrownBy(mutex.untilCommit()::acquire).isSameAs(failure);
      failing = "";
      outer.check();
      assertThat(rival.tryAcquire()).isEmpty();
    }
    commit();
    assertThat(rival.isLocked()).isFalse();
  }

  @Test
  void workThatFailsKeepsItsMinimumHold() {
    assertThatThrownBy(() -> mutex.atLeast(DAY).run(guard -> pass(""))).isSameAs(failure);
    assertThat(rival.tryAcquire()).isEmpty();
  }
}
