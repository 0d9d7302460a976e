package leasehold;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Stream;
import leasehold.support.Await;

/** The programs that tests run in a JVM of their own. */
final class Programs {
  private Programs() {}

  public static void main(String[] arguments) throws Exception {
    Client client = Leasehold.connect(arguments[1]);
    Mutex mutex = client.mutex(arguments[0]);
    switch (arguments[0]) {
      case "paused" -> holdBesideManyThreads(mutex.ttl(Duration.ofSeconds(3)));
      case "hooked" -> {
        Runtime.getRuntime().addShutdownHook(new Thread(client::close));
        mutex.ttl(Duration.ofMinutes(5)).run(guard -> System.exit(0));
      }
      case "late" -> Runtime.getRuntime().addShutdownHook(new Thread(Programs::lockInShutdownHook));
      case "stopped" -> returnAtShutdown(client.job("stopped"));
      case "pooled" -> waitInCommonPool(mutex);
      case "skipped" -> {
        mutex.acquire();
        client.job("skipped").run(Duration.ZERO, Guard::check);
      }
      case "orphaned" -> {
        var holder = new Thread(mutex.ttl(Duration.ofSeconds(1)).asLock()::lock);
        holder.start();
        holder.join();
        mutex.run(Duration.ofMinutes(1), Guard::check);
      }
      case "overflown" -> {
        Lockable<?> read = client.rwLock("overflown").read();
        read.acquire().close();
        lockAtEachDepth(read).close();
        System.out.println("held: " + client.inspect(""));
      }
      case "lazy" -> mutex.call(guard -> new FutureTask<>(() -> 1));
      case "interrupted" -> {
        Client declared = Leasehold.builder(arguments[1]).finishesOnStop(false).connect();
        System.out.println(
            List.of(returnAtInterrupt(client.job("a")), returnAtInterrupt(declared.job("b"))));
      }
      case "virtual" -> waitInVirtualThreads(client, mutex);
      default -> mutex.run(guard -> System.out.println("holds"));
    }
  }

  /** Each step needs the event thread, after leasehold's own shutdown hook has ended. */
  private static void lockInShutdownHook() {
    try (var engine = new TestEngine();
        Client one = engine.connect();
        Client other = engine.connect()) {
      Guard held = one.mutex("a").acquire();
      Thread.sleep(2000);
      Future<Guard> next = Await.inThread(() -> other.mutex("a").acquire());
      Await.claims(one, "a", 2);
      held.close();
      Future<LostException> loss = next.get().lost();
      engine.makeLost("a");
      loss.get();
      System.out.println("waited, released and lost");
    } catch (Exception e) {
      throw new IllegalStateException(e);
    }
  }

  /** Recurses until the stack is full, and tries the lock on the way back until that succeeds. */
  private static Guard lockAtEachDepth(Lockable<?> lock) throws InterruptedException {
    try {
      return lockAtEachDepth(lock);
    } catch (StackOverflowError e) {
      return lock.acquire();
    }
  }

  /** Returns how the run has ended. */
  static String returnAtInterrupt(Job job) throws Exception {
    job.run(guard -> Thread.currentThread().interrupt());
    Thread.interrupted();
    List<Run> runs = job.history();
    return runs.get(runs.size() - 1).end().orElseThrow();
  }

  private static void returnAtShutdown(Job job) throws Exception {
    var stop = new CompletableFuture<Boolean>();
    var recorded = new CompletableFuture<Job.Status>();
    Runtime.getRuntime()
        .addShutdownHook(
            new Thread(
                () -> {
                  stop.complete(true);
                  recorded.join();
                }));
    recorded.complete(
        job.run(
            guard -> {
              System.out.println("holds");
              stop.join();
            }));
  }

  /** One of two workers is occupied, so the other one's task stays in its queue. */
  private static void waitInCommonPool(Mutex mutex) throws Exception {
    var occupied = new CountDownLatch(1);
    ForkJoinPool.commonPool()
        .submit(
            () -> {
              occupied.countDown();
              return System.in.read();
            });
    occupied.await();
    mutex.acquire();
    var ranInWait =
        new FutureTask<>(
            () -> {
              var runner = CompletableFuture.supplyAsync(Thread::currentThread);
              mutex.tryAcquire(Duration.ofMillis(200));
              return runner.getNow(null) == Thread.currentThread();
            });
    ForkJoinPool.commonPool().execute(ranInWait);
    System.out.println("ran in the wait: " + ranInWait.get());
  }

  private static void holdBesideManyThreads(Mutex mutex) throws Exception {
    for (int i = 0; i < 20; i++) {
      Thread thread = new Thread(LockSupport::park, "x".repeat(100_000));
      thread.setDaemon(true);
      thread.start();
    }
    mutex.run(
        guard -> {
          System.out.println("holds");
          System.in.read();
        });
  }

  /** With one carrier, the second waiter can queue only if the first has not pinned it. */
  private static void waitInVirtualThreads(Client client, Mutex mutex) throws Exception {
    var threads =
        (ExecutorService) Executors.class.getMethod("newVirtualThreadPerTaskExecutor").invoke(null);
    Guard held = mutex.acquire();
    List<Future<Long>> waits =
        Stream.generate(() -> threads.submit(() -> mutex.call(guard -> guard.token())))
            .limit(10)
            .toList();
    Await.claims(client, "virtual", 11);
    threads.submit(held::close);
    for (Future<Long> wait : waits) {
      wait.get();
    }
  }
}
