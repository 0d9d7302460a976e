package leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatCode;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ForkJoinTask;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.function.Consumer;
import kotlin.coroutines.jvm.internal.BaseContinuationImpl;
import leasehold.support.Warnings;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Several tasks on one thread. */
@Tag("versions")
class TasksTest extends WithEngine {
  private final ExecutorService thread = Executors.newSingleThreadExecutor();

  @AfterEach
  void stopThread() {
    thread.shutdown();
  }

  @Test
  void aTaskInsideTheHolderDoesNotReenter() throws Exception {
    Lock lock = mutex.asLock();
    var pool = (ThreadPoolExecutor) Executors.newCachedThreadPool();
    List<Consumer<Runnable>> schedulers =
        List.of(
            task -> ForkJoinTask.adapt(task).invoke(),
            task -> new ThreadPoolExecutor.CallerRunsPolicy().rejectedExecution(task, pool),
            task -> {
              var event = new CompletableFuture<String>();
              var dependent = event.thenRun(task);
              event.complete("");
              dependent.join();
            });
    Runnable keptOut =
        () -> {
          assertThat(lock.tryLock()).isFalse();
          assertThatThrownBy(lock::lock)
              .hasMessageContainingAll("another task", "pass it the guard");
        };
    for (Consumer<Runnable> scheduler : schedulers) {
      lock.lock();
      scheduler.accept(keptOut);
      assertThat(lock.tryLock()).isTrue();
      lock.unlock();
      lock.unlock();
      mutex.run(guard -> scheduler.accept(keptOut));
      mutex.run(guard -> scheduler.accept(() -> inBlock("b", keptOut)));
      inBlock("b", () -> scheduler.accept(() -> inBlock("a", () -> inBlock("a", () -> {}))));
    }
  }

  @Test
  void aRefusedTaskLeavesTheLockToItsHolder() {
    Lock lock = mutex.asLock();
    var pool = (ThreadPoolExecutor) Executors.newCachedThreadPool();
    for (ThrowingCallable attempt :
        List.<ThrowingCallable>of(
            lock::tryLock, () -> lock.tryLock(1, TimeUnit.MILLISECONDS), lock::lock)) {
      Runnable refresh =
          () -> {
            catchThrowable(attempt);
            ForkJoinTask.adapt(() -> lock.tryLock()).invoke();
            unlockIfHeld();
          };
      lock.lock();
      lock.lock();
      ForkJoinTask.adapt(refresh).invoke();
      new ThreadPoolExecutor.CallerRunsPolicy().rejectedExecution(refresh, pool);
      var event = new CompletableFuture<String>();
      event.thenRun(refresh).thenRun(this::unlockIfHeld);
      event.complete("");
      assertThat(rival.isLocked()).isTrue();
      unlockIfHeld();
      assertThat(rival.isLocked()).isFalse();
    }
  }

  @Test
  void aCoroutineUnlocksAfterOthersWereRefused() {
    Lock lock = mutex.asLock();
    for (String step : List.of("holder", "same code", "holder resumes")) {
      BaseContinuationImpl.resumeWith(
          () -> {
            if (step.equals("holder resumes")) {
              unlockIfHeld();
            } else {
              lock.tryLock();
            }
          });
      if (step.equals("holder")) {
        BaseContinuationImpl.resumeWith(
            () -> assertThat(lock.tryLock() || mutex.isHeldByCurrentThread()).isFalse());
      }
    }
    assertThat(rival.isLocked()).isFalse();
  }

  private void unlockIfHeld() {
    if (mutex.isHeldByCurrentThread()) {
      mutex.asLock().unlock();
    }
  }

  private void inBlock(String name, Runnable work) {
    assertThatCode(() -> client.mutex(name).reentrant().run(guard -> work.run()))
        .doesNotThrowAnyException();
  }

  @Test
  void aCallbackOnTheLockingThreadCanUnlock() {
    Lock lock = mutex.asLock();
    lock.lock();
    var event = new CompletableFuture<String>();
    var unlocked =
        event.thenRun(
            () -> {
              assertThat(mutex.isHeldByCurrentThread()).isTrue();
              lock.unlock();
            });
    event.complete("");
    unlocked.join();
    assertThat(rival.isLocked()).isFalse();
  }

  @Test
  void coroutinesOfOneThreadAreDifferentOwners() {
    Lock lock = mutex.asLock();
    List<Boolean> results = new ArrayList<>();
    for (int i = 0; i < 2; i++) {
      BaseContinuationImpl.resumeWith(() -> results.add(lock.tryLock()));
    }
    assertThat(results).containsExactly(true, false);
    lock.unlock();
  }

  @Test
  void aGuardThatWasPassedOnKeepsOutALaterTask() throws Exception {
    Callable<Optional<Guard>> task = () -> mutex.reentrant().tryAcquire();
    Guard first = thread.submit(task).get().orElseThrow();
    try (var warnings = new Warnings()) {
      assertThat(thread.submit(task).get()).isEmpty();
      assertThat(warnings.count("use asLock()")).isOne();
    }
    assertThatThrownBy(thread.submit(() -> mutex.reentrant().acquire(Duration.ofMillis(1)))::get)
        .hasCauseInstanceOf(BusyException.class)
        .hasMessageContaining("use asLock()");
    assertThatThrownBy(thread.submit(() -> mutex.reentrant().acquire())::get)
        .hasMessageContaining("deadlock");
    first.close();
  }

  @Test
  void aLoopReentersAGuardAndOnlyPassingItOnWarns() throws Exception {
    List<Guard> guards = new ArrayList<>();
    Callable<?> loop =
        () -> {
          for (int i = 0; i < 2; i++) {
            guards.add(mutex.reentrant().acquire());
          }
          return null;
        };
    try (var warnings = new Warnings()) {
      thread.submit(loop).get();
      thread.submit(() -> guards.forEach(Guard::close)).get();
      assertThat(warnings.count("task")).isZero();
      thread.submit(loop).get();
      guards.forEach(Guard::close);
      assertThat(warnings.count("remove reentrant()")).isOne();
    }
  }

  @Test
  void aLaterTaskOfTheThreadCanUnlock() throws Exception {
    Lock lock = mutex.asLock();
    thread.execute(lock::lock);
    thread.submit(lock::unlock).get();
    assertThat(mutex.isLocked()).isFalse();
  }

  @Test
  void loopsAndLaterTasksReenterALockQuietly() throws Exception {
    Lock lock = mutex.asLock();
    try (var warnings = new Warnings()) {
      thread.execute(lock::lock);
      assertThat(thread.submit(() -> lock.tryLock()).get()).isTrue();
      List<Runnable> listeners = List.of(lock::lock, lock::lock, () -> lock.lock());
      thread.submit(() -> listeners.forEach(Runnable::run)).get();
      for (int i = 0; i < 5; i++) {
        assertThat(rival.isLocked()).isTrue();
        thread.submit(lock::unlock).get();
      }
      assertThat(rival.isLocked()).isFalse();
      assertThat(warnings.count("task")).isZero();
    }
  }

  @Test
  void aJobThatCatchesItsInterruptHasNotSucceeded() throws Exception {
    Job job = client.job("a");
    job.run(
        guard -> {
          client.job("inner").run(Guard::check);
          Future<?> stop = thread.submit(Thread.currentThread()::interrupt);
          assertThatThrownBy(new CountDownLatch(1)::await).isInstanceOf(InterruptedException.class);
          stop.get();
        });
    job.run(Guard::check);
    assertThat(job.history()).map(Run::succeeded).containsExactly(false, true);
  }

  @Test
  void aWaitForOneselfThroughAnotherClientFails() throws Exception {
    try (var unrelated = new TestEngine();
        Client third = unrelated.connect()) {
      mutex.run(
          guard -> {
            third.mutex("a").run(Guard::check);
            assertThatThrownBy(rival.asLock()::lock).hasMessageContainingAll("deadlock", "client");
          });
    }
  }
}
