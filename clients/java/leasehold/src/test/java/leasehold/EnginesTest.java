package leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.FutureTask;
import leasehold.support.Await;
import leasehold.support.Child;
import leasehold.support.Database;
import leasehold.support.Servers;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class EnginesTest {
  private static void exclude(Client first, Client second) throws Exception {
    String name = Servers.unique();
    try (first;
        second) {
      first.ping(Duration.ofMinutes(1));
      Guard guard = first.mutex(name).acquire();
      assertThat(second.mutex(name).tryAcquire()).isEmpty();
      var next = second.mutex(name).acquireAsync();
      guard.close();
      assertThat(next.get().token()).isGreaterThan(guard.token());
    }
  }

  @Tag("long")
  @ParameterizedTest
  @ValueSource(strings = {"redlock", "etcd", "zookeeper", "consul", "dynamodb", "postgres+tls"})
  void clientsExcludeEachOther(String kind) throws Exception {
    exclude(Leasehold.connect(Servers.url(kind)), Leasehold.connect(Servers.url(kind)));
  }

  @Test
  void wrappedJdbcUrlsNameTheSameLocks() throws Exception {
    Database database = Database.create("postgres");
    for (String prefix : List.of("jdbc:p6spy:", "r2dbc:", "r2dbc:pool:")) {
      exclude(
          Leasehold.connect(database.url(), database.user(), null),
          Leasehold.connect(database.url().replace("jdbc:", prefix) + "?user=" + database.user()));
    }
  }

  @Test
  void aLoginAndACallbackPassAnyPassword() throws Exception {
    Database database = Database.create("mysql");
    String user = Servers.unique();
    String password = "p@ss/w:rd? +%&#";
    database.execute(
        "GRANT ALL ON *.* TO " + user + "@'127.0.0.1' IDENTIFIED BY '" + password + "'");
    exclude(
        Leasehold.connect(database.url(), user, password),
        Leasehold.builder(database.url()).credentials(() -> new Login(user, password)).connect());
    try (Client wrong = Leasehold.connect(database.url(), user, "hunter2");
        Client failing =
            Leasehold.builder(database.url())
                .credentials(
                    () -> {
                      throw new IOException("sealed");
                    })
                .connect()) {
      assertThatThrownBy(wrong.mutex("a")::tryAcquire)
          .hasMessageNotContaining("hunter2")
          .extracting("kind")
          .isEqualTo(LeaseholdException.Kind.DENIED);
      assertThatThrownBy(failing.mutex("a")::tryAcquire)
          .isInstanceOf(UnavailableException.class)
          .hasMessageContaining("sealed");
    }
  }

  @Test
  void aSmallStackDoesNotCrashTheJvm() throws Exception {
    try (Client client = Leasehold.connect(Servers.url("postgres"))) {
      var task = new FutureTask<>(() -> client.mutex(Servers.unique()).call(Guard::token));
      new Thread(null, task, "small", 1).start();
      assertThat(task.get()).isPositive();
    }
  }

  @Test
  void javaPythonAndTheCommandExcludeEachOtherWithRisingTokens(@TempDir Path directory)
      throws Exception {
    Child.start("cp", "-r", Servers.CHECKOUT.resolve("clients/python/leasehold_locks"), directory)
        .finish(0);
    Child.start(
            "ln",
            "-sf",
            Servers.BUILT.resolve("libleasehold_python.so"),
            directory.resolve("leasehold_locks/_native.abi3.so"))
        .finish(0);
    // The name is in files, because the locale may not let a JVM pass it as an argument.
    String name = "é/🔒";
    Path python =
        Files.writeString(
            directory.resolve("hold.py"),
            """
            import sys, leasehold_locks
            with leasehold_locks.connect(sys.argv[1]).mutex("é/🔒").lock() as guard:
                print("holds", guard.token, flush=True)
                sys.stdin.read()
            """);
    Path shell =
        Files.writeString(
            directory.resolve("hold.sh"),
            "exec \"$1\" run -q --engine \"$2\" é/🔒 -- sh -c 'echo holds $LEASEHOLD_TOKEN; cat'");
    String url = Servers.url("redis");
    try (Client client = Leasehold.connect(url)) {
      for (List<?> command :
          List.of(
              List.of("/usr/bin/python3", python),
              List.of("sh", shell, Servers.BUILT.resolve("leasehold")))) {
        Guard before = client.mutex(name).acquire();
        try (Child child = Child.start(command, url)) {
          Await.claims(client, name, 2);
          before.close();
          long token = Long.parseLong(child.after("holds "));
          assertThat(client.mutex(name).tryAcquire()).isEmpty();
          child.finish(0);
          assertThat(token)
              .isStrictlyBetween(before.token(), client.mutex(name).call(Guard::token));
        }
      }
    }
  }
}
