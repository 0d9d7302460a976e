package leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.InputStream;
import java.lang.ref.WeakReference;
import java.util.Optional;
import java.util.function.BiConsumer;
import java.util.function.Consumer;
import leasehold.support.Child;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** Applications that have a class loader each, and share the library. */
class ApplicationsTest extends WithEngine {
  /** An application with transactions of its own, which is also its view of them. */
  public static final class Application implements Transactions, BiConsumer<String, Object> {
    private Transaction open;
    private boolean isUndeployed;
    private Consumer<Boolean> afterEnd;

    @Override
    public void accept(String command, Object argument) {
      switch (command) {
        case "install" -> Transactions.install(this);
        case "begin" -> open = new Transaction(Transaction.Kind.WRITING, () -> false);
        case "lock" -> ((Mutex) argument).untilCommit().tryAcquire().orElseThrow();
        case "run" -> ((Runnable) argument).run();
        case "commit" -> {
          open.end(true);
          open = null;
          afterEnd.accept(true);
        }
        case "connect" -> Leasehold.connect("memory:").close();
        default -> isUndeployed = true;
      }
    }

    @Override
    public Optional<Transaction> current() {
      if (isUndeployed) {
        throw new NoClassDefFoundError("its class loader is closed");
      }
      return Optional.ofNullable(open);
    }

    @Override
    public void runAfterEnd(Consumer<Boolean> callback) {
      afterEnd = callback;
    }
  }

  private static final class Loader extends ClassLoader {
    Loader() {
      super(Client.class.getClassLoader());
    }

    @SuppressWarnings("unchecked")
    static BiConsumer<String, Object> deploy(String... commands) throws Exception {
      String name = Application.class.getName();
      try (InputStream file = getSystemResourceAsStream(name.replace('.', '/') + ".class")) {
        byte[] code = file.readAllBytes();
        var application =
            (BiConsumer<String, Object>)
                new Loader().defineClass(name, code, 0, code.length).getConstructor().newInstance();
        for (String command : commands) {
          application.accept(command, "");
        }
        return application;
      }
    }
  }

  @AfterEach
  void removeViews() {
    Transactions.install(new Transactions() {});
  }

  private void holdsUntilItsCommit(BiConsumer<String, Object> application) {
    application.accept("lock", mutex);
    assertThat(rival.isLocked()).isTrue();
    application.accept("commit", "");
    assertThat(rival.isLocked()).isFalse();
  }

  @Test
  void eachUsesItsOwnTransactionAlsoWhenItCallsTheOther() throws Exception {
    var first = Loader.deploy("install", "begin");
    var second = Loader.deploy("install", "begin");
    second.accept("run", (Runnable) () -> holdsUntilItsCommit(first));
    assertThatThrownBy(() -> second.accept("run", (Runnable) () -> first.accept("lock", mutex)))
        .hasMessageContaining("needs a transaction");
    first.accept("run", (Runnable) () -> holdsUntilItsCommit(second));
  }

  @Test
  void theServersViewReplacesThoseOfItsApplications() throws Exception {
    var application = Loader.deploy("install", "begin");
    Transactions.install(new Transactions() {});
    assertThatThrownBy(() -> application.accept("lock", mutex))
        .hasMessageContaining("needs a transaction");
  }

  @Test
  void aPluginWithoutAViewUsesTheOneThatHasReplacedTheServers() throws Exception {
    Transactions.install(new Transactions() {});
    var installer = Loader.deploy("install", "begin");
    Loader.deploy().accept("lock", mutex);
    assertThat(rival.isLocked()).isTrue();
    installer.accept("commit", "");
    assertThat(rival.isLocked()).isFalse();
  }

  @Test
  void codeOutsideTheApplicationsUsesTheOpenTransaction() throws Exception {
    var first = Loader.deploy("install", "begin");
    var second = Loader.deploy("install");
    mutex.untilCommit().acquire();
    first.accept("commit", "");
    assertThat(rival.isLocked()).isFalse();
    second.accept("undeploy", "");
    mutex.run(Guard::check);
  }

  @Test
  void aViewLastsAsLongAsItsApplication() throws Exception {
    Child.java(Redeployment.class.getName()).finish(0);
  }

  /** The application that is undeployed is the one that has started the library's threads. */
  static final class Redeployment {
    public static void main(String[] arguments) throws Exception {
      var undeployed = new WeakReference<>(Loader.deploy("connect", "install").getClass());
      var view = new WeakReference<>(Loader.deploy("install"));
      Class<?> deployed = view.get().getClass();
      var latest = new WeakReference<>(Loader.deploy("install"));
      System.gc();
      assertThat(undeployed.get()).isNull();
      assertThat(view.get()).isInstanceOf(deployed);
      assertThat(latest.get()).isNotNull();
    }
  }
}
