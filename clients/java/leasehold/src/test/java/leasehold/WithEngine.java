package leasehold;

import leasehold.support.Await;
import org.junit.jupiter.api.AfterEach;

/** Two clients of a new test engine, and one mutex as each of them sees it. */
abstract class WithEngine {
  final TestEngine engine = new TestEngine();
  final Client client = engine.connect();
  final Client other = engine.connect();
  final Mutex mutex = client.mutex("a");
  final Mutex rival = other.mutex("a");

  void claims(int count) throws Exception {
    Await.claims(other, "a", count);
  }

  @AfterEach
  void closeEngine() {
    client.close();
    other.close();
    engine.close();
  }
}
