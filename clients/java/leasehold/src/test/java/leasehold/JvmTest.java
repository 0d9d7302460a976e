package leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.io.IOException;
import java.lang.reflect.Method;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import leasehold.support.Child;
import leasehold.support.Pages;
import leasehold.support.Servers;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Loading, pauses and shutdown. */
@Tag("versions")
class JvmTest {
  private static final String PROGRAMS = Programs.class.getName();

  @TempDir Path directory;

  /**
   * A thread dump stops the world as a garbage collection does, and lasts until its output is read.
   */
  @Test
  void renewalContinuesWhileTheWorldIsStopped() throws Exception {
    String url = Servers.url("redis");
    try (Client client = Leasehold.connect(url);
        Child child = Child.java(PROGRAMS, "paused", url)) {
      child.after("holds");
      child.signal("QUIT");
      child.after("Full thread dump");
      child.send("a running JVM would now release");
      assertThat(client.mutex("paused").tryAcquire(Duration.ofSeconds(4))).isEmpty();
      child.finish(0);
    }
  }

  @Test
  void aShutdownHookDoesNotReleaseAWorkingThreadsLock() throws Exception {
    String url = Servers.url("redis");
    Child.java(PROGRAMS, "hooked", url).finish(0);
    try (Client client = Leasehold.connect(url)) {
      assertThat(client.mutex("hooked").tryAcquire()).isEmpty();
    }
  }

  @Test
  void anotherShutdownHookCanWaitReleaseAndLoseALock() throws Exception {
    assertThat(Child.java(PROGRAMS, "late", "memory:").finish(0))
        .contains("waited, released and lost");
  }

  @Test
  void aJobThatReturnsAtSigtermHasNotSucceeded() throws Exception {
    String url = Servers.url("redis");
    try (Client client = Leasehold.connect(url);
        Child child = Child.java(PROGRAMS, "stopped", url)) {
      child.after("holds");
      child.signal("TERM");
      assertThat(child.finish(143)).contains("LEASEHOLD_FINISHES_ON_STOP=1");
      assertThat(client.job("stopped").history().get(0).end()).contains("stopped");
    }
  }

  @Test
  void aWaitRunsNoOtherTaskOfTheCommonPool() throws Exception {
    try (Child child = Child.java("-XX:ActiveProcessorCount=3", PROGRAMS, "pooled", "memory:")) {
      assertThat(child.after("ran in the wait: ")).isEqualTo("false");
    }
  }

  @Test
  void aWarningJustBeforeTheExitIsShown() throws Exception {
    assertThat(Child.java(PROGRAMS, "skipped", "memory:").finish(0)).contains("was skipped");
  }

  @Test
  void eachClassLoaderLoadsACopyAndDeletesIt() throws Exception {
    Path temporary = Files.createDirectory(directory.resolve("tmp"));
    withBundledLibrary("-Dleasehold.tmpdir=" + temporary, TwoLoaders.class.getName()).finish(0);
    assertThat(temporary).isEmptyDirectory();
  }

  @Test
  void theFirstClassLoaderUsesTheCacheAndTheSecondACopy() throws Exception {
    Path temporary = Files.createDirectory(directory.resolve("tmp"));
    Path jar = directory.resolve("native.jar");
    bundleLibrary();
    tool("jar", "-c0f", jar, "-C", directory, "leasehold");
    String path = jar + ":target/classes:target/test-classes";
    Child.start(
            Child.JAVA, "-cp", path, "-Dleasehold.tmpdir=" + temporary, TwoLoaders.class.getName())
        .finish(0);
    try (var files = Files.walk(temporary)) {
      assertThat(files.filter(Files::isRegularFile))
          .singleElement()
          .asString()
          .contains("leasehold-cache-");
    }
  }

  @Test
  void twoClassLoadersCanNameTheSameLibrary() throws Exception {
    Child.java(TwoLoaders.class.getName()).finish(0);
  }

  @Test
  void aPlainLockNeedsOnlyTheBaseModule() throws Exception {
    String output =
        Child.java("--limit-modules=java.base", PROGRAMS, "orphaned", "memory:").finish(0);
    assertThat(output).contains("has ended while it held");
  }

  @Test
  void aStackOverflowLeavesNoLock() throws Exception {
    assertThat(Child.java("-Xss256k", PROGRAMS, "overflown", "memory:").finish(0))
        .contains("held: []");
  }

  @ParameterizedTest
  @Tag("long")
  @CsvSource({
    "run, Block",
    "job, InterruptWatch",
    "job, Hold",
    "lock, CallStack",
    "reentrant, CallStack",
    "campaign, Campaign"
  })
  void aClassThatFailsToLoadLeavesNoLock(String way, String missing) throws Exception {
    Child.start("cp", "-r", "target/classes/leasehold", directory).finish(0);
    Files.delete(directory.resolve("leasehold/" + missing + ".class"));
    String path = directory + ":target/test-classes";
    assertThat(Child.java("-cp", path, Undone.class.getName(), way).finish(0)).contains(missing);
  }

  @Test
  @Tag("long")
  void aModularProgramLocksOnARuntimeWithOnlyTheBaseModule() throws Exception {
    Path jar = directory.resolve("leasehold.jar");
    Path runtime = directory.resolve("runtime");
    Path shop = directory.resolve("shop");
    tool("jar", "-cf", jar, "-C", "target/classes", ".");
    tool("jlink", "--add-modules", "java.base", "--output", runtime);
    String main =
        """
        package shop;
        import leasehold.*;
        class Main { public static void main(String[] arguments) throws Exception { %s } }
        """
            .formatted(Pages.blocks("docs/java.md", "java").get(0));
    tool(
        "javac",
        List.of("-p", jar, "-d", shop),
        Files.writeString(
            directory.resolve("module-info.java"), "module shop { requires leasehold; }"),
        Files.writeString(directory.resolve("Main.java"), main));
    String flag = "--enable-native-access=leasehold";
    assertThat(Files.readString(Servers.CHECKOUT.resolve("docs/java.md"))).contains(flag);
    List<Object> javas = new ArrayList<>(List.of(runtime.resolve("bin/java")));
    Optional.ofNullable(System.getProperty("leasehold.java25")).ifPresent(javas::add);
    for (Object java : javas) {
      Child program =
          Child.start(
              List.of("env", "XDG_STATE_HOME=" + directory, java, flag),
              "-Dleasehold.library=" + System.getProperty("leasehold.library"),
              List.of("-p", jar + ":" + shop, "-m", "shop/shop.Main"));
      assertThat(program.finish(0)).matches("token \\d+");
    }
  }

  private static void tool(String name, Object... arguments) throws Exception {
    List<Object> command = new ArrayList<>(List.of(Child.JAVA.resolveSibling(name)));
    command.addAll(List.of(arguments));
    Child.start(command.toArray()).finish(0);
  }

  @ParameterizedTest
  @CsvSource({"leasehold-jni-1, 1, false", "leasehold-jni-1, 0, true", "leasehold, 1, true"})
  void onlyStaleCopiesAreDeleted(String name, int days, boolean isKept) throws IOException {
    Path copy = Files.createDirectory(directory.resolve(name));
    Files.createFile(copy.resolve("a.dll"));
    copy.toFile().setLastModified(System.currentTimeMillis() - Duration.ofDays(days).toMillis());
    NativeLibrary.deleteStaleCopies(directory.toFile(), "a.dll");
    assertThat(Files.exists(copy)).isEqualTo(isKept);
  }

  @ParameterizedTest
  @CsvSource({
    "-Dos.arch=riscv64, no native library for linux-riscv64",
    "-Djava.io.tmpdir=missing, -Dleasehold.tmpdir=",
    "-Dleasehold.tmpdir=missing, which is not a directory; create it",
    "-Dleasehold.tmpdir=/proc, read-only or mounted noexec",
    "-Dleasehold.library=missing, cannot load missing"
  })
  void aFailureToLoadNamesItsCause(String option, String message) throws Exception {
    assertThat(withBundledLibrary(option, PROGRAMS, "a", "memory:").finish(1)).contains(message);
  }

  @Test
  @Tag("long")
  void java25NeitherPinsVirtualThreadsNorWarnsWithTheDocumentedFlag() throws Exception {
    String java = System.getProperty("leasehold.java25", "");
    assumeTrue(!java.isEmpty(), "needs Java 25");
    String flag = "--enable-native-access=ALL-UNNAMED";
    assertThat(Files.readString(Servers.CHECKOUT.resolve("docs/java.md"))).contains(flag);
    try (Child child =
        Child.start(
            java,
            Child.options(),
            flag,
            "-Xcheck:jni",
            "-Djdk.virtualThreadScheduler.maxPoolSize=1",
            PROGRAMS,
            "virtual",
            "sqlite:" + directory.resolve("locks"))) {
      child.process().waitFor();
      assertThat(child.finish(0)).doesNotContain("WARNING");
    }
  }

  private void bundleLibrary() throws IOException {
    Path platform =
        directory.resolve(
            "leasehold/native/linux-" + System.getProperty("os.arch").replace("amd64", "x86_64"));
    Files.createSymbolicLink(
        Files.createDirectories(platform).resolve("libleasehold_java.so"),
        Path.of(System.getProperty("leasehold.library")));
  }

  private Child withBundledLibrary(String... arguments) throws IOException {
    bundleLibrary();
    return Child.start(
        Child.JAVA, "-cp", directory + ":target/classes:target/test-classes", List.of(arguments));
  }

  static final class Undone {
    public static void main(String[] arguments) throws Exception {
      Client client = Leasehold.connect("memory:");
      Mutex mutex = client.mutex("a").atLeast(Duration.ofDays(1));
      try {
        switch (arguments[0]) {
          case "run" -> mutex.call(Guard::token);
          case "job" -> client.job("a").atLeast(Duration.ofDays(1)).call(Guard::token);
          case "lock" -> mutex.asLock().lock();
          case "reentrant" -> mutex.reentrant().acquire();
          default -> client.election("a").campaign("here");
        }
      } catch (NoClassDefFoundError e) {
        System.out.println(e);
      }
      boolean hasRun = client.job("a").history().stream().anyMatch(run -> run.end().isPresent());
      System.exit(hasRun || !client.inspect("").isEmpty() ? 1 : 0);
    }
  }

  static final class TwoLoaders {
    public static void main(String[] arguments) throws Exception {
      List<URL> path = new ArrayList<>();
      for (String entry : System.getProperty("java.class.path").split(":")) {
        path.add(Path.of(entry).toUri().toURL());
      }
      for (int i = 0; i < 2; i++) {
        try (var loader =
            new URLClassLoader(path.toArray(URL[]::new), ClassLoader.getPlatformClassLoader())) {
          Method main = loader.loadClass("leasehold.Programs").getMethod("main", String[].class);
          main.setAccessible(true);
          main.invoke(null, (Object) new String[] {"a", "memory:"});
        }
        System.gc();
      }
    }
  }
}
