package leasehold;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.net.URL;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Locale;
import org.jspecify.annotations.Nullable;

/** Finds and loads the native library. */
final class NativeLibrary {
  private static final String PREFIX = "leasehold-jni-";
  private static final String NAME = System.mapLibraryName("leasehold_java");

  /**
   * The age from which a temporary copy of the library may be deleted. A younger copy may belong to
   * a JVM that is about to load it.
   */
  private static final Duration STALE_AGE = Duration.ofMinutes(10);

  private static boolean isLoaded;
  private static boolean isStarted;

  private NativeLibrary() {}

  /**
   * Loads and starts the library, unless that is done. This is not a static initializer, because
   * one would explain a failure only to the first caller.
   */
  static synchronized void start() {
    if (!isLoaded) {
      load();
      isLoaded = true;
    }
    if (!isStarted) {
      byte[] failure = Native.open();
      if (failure.length > 0) {
        throw new UnavailableException(
            new String(failure, UTF_8), LeaseholdException.Outcome.NOT_APPLIED);
      }
      Events.start();
      isStarted = true;
    }
  }

  @SuppressWarnings("restricted")
  private static void load() {
    String path = System.getProperty("leasehold.library");
    if (path == null) {
      if (!loadCached()) {
        loadCopy(null);
      }
      return;
    }
    try {
      System.load(Path.of(path).toAbsolutePath().toString());
    } catch (UnsatisfiedLinkError e) {
      if (String.valueOf(e.getMessage()).endsWith("in another classloader")) {
        loadCopy(path);
        return;
      }
      throw unsupported(
          "cannot load "
              + path
              + "; set -Dleasehold.library to the native library for "
              + platform()
              + ", or leave it out",
          e);
    }
  }

  /** Returns false if the cache is unusable, or another class loader has loaded its file. */
  @SuppressWarnings("restricted")
  private static boolean loadCached() {
    URL library = Native.class.getResource("native/" + platform() + "/" + NAME);
    if (library == null) {
      return false;
    }
    try {
      System.load(
          LibraryCache.copyOf(library, Path.of(parent()).toAbsolutePath(), NAME).toString());
      return true;
    } catch (IOException | RuntimeException | UnsatisfiedLinkError e) {
      return false;
    }
  }

  private static String parent() {
    return System.getProperty("leasehold.tmpdir", System.getProperty("java.io.tmpdir"));
  }

  /**
   * Loads a private copy of this file, or else of the jar's, because two class loaders cannot load
   * the same file.
   */
  @SuppressWarnings("restricted")
  private static void loadCopy(@Nullable String file) {
    String platform = platform();
    String parent = parent();
    try (InputStream library =
        file == null
            ? Native.class.getResourceAsStream("native/" + platform + "/" + NAME)
            : Files.newInputStream(Path.of(file))) {
      if (library == null) {
        throw unsupported(
            "this jar has no native library for "
                + platform
                + "; build one with `cargo build --release -p leasehold-java`"
                + " in leasehold's repository, and set -Dleasehold.library=FILE",
            null);
      }
      Path directory = Files.createTempDirectory(Path.of(parent).toAbsolutePath(), PREFIX);
      Path copy = directory.resolve(NAME);
      try {
        Files.copy(library, copy);
        System.load(copy.toString());
      } finally {
        if (!copy.toFile().delete()) {
          deleteStaleCopies(directory.getParent().toFile(), NAME);
        }
        // A failure is ignored, because NFS keeps a loaded file under another name.
        directory.toFile().delete();
      }
    } catch (IOException | UnsatisfiedLinkError e) {
      throw unsupported(
          "cannot load the native library for "
              + platform
              + " from "
              + parent
              + (new File(parent).getAbsoluteFile().isDirectory()
                  ? "; if that is read-only or mounted noexec,"
                  : ", which is not a directory; create it, or")
              + " set -Dleasehold.tmpdir=DIRECTORY or -Dleasehold.library=FILE",
          e);
    }
  }

  /**
   * Deletes old temporary copies of the library. Windows cannot delete a loaded library, so each
   * JVM deletes the copies of JVMs that have ended.
   */
  static void deleteStaleCopies(File parent, String name) {
    File[] stale = parent.listFiles(f -> f.getName().startsWith(PREFIX) && isStale(f));
    for (File directory : stale == null ? new File[0] : stale) {
      new File(directory, name).delete();
      directory.delete();
    }
  }

  static boolean isStale(File copy) {
    // A missing file has the time 0, and another JVM may be about to create it.
    long modified = copy.lastModified();
    return modified > 0 && modified < System.currentTimeMillis() - STALE_AGE.toMillis();
  }

  private static String platform() {
    String system = System.getProperty("os.name").toLowerCase(Locale.ROOT).split(" ")[0];
    String processor =
        System.getProperty("os.arch").replace("amd64", "x86_64").replace("arm64", "aarch64");
    return (system.equals("mac") ? "macos" : system)
        + "-"
        + processor
        + (usesMusl() ? "-musl" : "");
  }

  /**
   * Whether this JVM uses musl. It checks the process's memory map, because a system can have both
   * musl and glibc.
   */
  private static boolean usesMusl() {
    try {
      String maps = Files.readString(Path.of("/proc/self/maps"), ISO_8859_1);
      // Outside Alpine, musl's loader is a link to libc.so. glibc's file has a version in its name.
      return maps.contains("/ld-musl-") || maps.contains("/libc.so\n");
    } catch (IOException e) {
      return false;
    }
  }

  private static LeaseholdException unsupported(String message, @Nullable Throwable cause) {
    var error =
        new LeaseholdException(
            LeaseholdException.Kind.UNSUPPORTED, message, LeaseholdException.Outcome.NOT_APPLIED);
    error.initCause(cause);
    return error;
  }
}
