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
import leasehold.support.Child;
import leasehold.support.Servers;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Loading, pauses and shutdown. */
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

  private Child withBundledLibrary(String... arguments) throws IOException {
    Path platform =
        directory.resolve(
            "leasehold/native/linux-" + System.getProperty("os.arch").replace("amd64", "x86_64"));
    Files.createSymbolicLink(
        Files.createDirectories(platform).resolve("libleasehold_java.so"),
        Path.of(System.getProperty("leasehold.library")));
    return Child.start(
        Child.JAVA, "-cp", directory + ":target/classes:target/test-classes", List.of(arguments));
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
