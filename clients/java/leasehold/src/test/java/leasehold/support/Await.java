package leasehold.support;

import java.util.concurrent.Callable;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import leasehold.Client;

/** Waits for an event. The test's timeout ends a wait in vain. */
public final class Await {
  private Await() {}

  public static void until(Callable<Boolean> condition) throws Exception {
    while (!condition.call()) {
      Thread.sleep(10);
    }
  }

  public static void claims(Client client, String name, long count) throws Exception {
    Await.until(
        () ->
            client.inspect(name).stream()
                    .filter(lock -> lock.name().equals(name))
                    .mapToInt(lock -> lock.claims().size())
                    .sum()
                == count);
  }

  public static <T> Future<T> inThread(Callable<T> task) {
    var future = new FutureTask<>(task);
    new Thread(future).start();
    return future;
  }
}
