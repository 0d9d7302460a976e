package leasehold;

import static java.nio.file.LinkOption.NOFOLLOW_LINKS;
import static java.nio.file.StandardCopyOption.ATOMIC_MOVE;
import static java.nio.file.StandardCopyOption.REPLACE_EXISTING;

import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.net.JarURLConnection;
import java.net.URL;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.FileAlreadyExistsException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFileAttributes;
import java.nio.file.attribute.PosixFilePermission;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Set;
import java.util.jar.JarEntry;
import java.util.zip.CRC32;

/**
 * Keeps the jar's native library unpacked in a directory of the user's own, because inflating it
 * takes most of the time of the first lock.
 */
final class LibraryCache {
  private static final Set<PosixFilePermission> PRIVATE =
      PosixFilePermissions.fromString("rwx------");

  private LibraryCache() {}

  /**
   * Returns a complete copy of this library that no other user can have written.
   *
   * @throws IOException if there can be no such copy in {@code parent}
   * @throws UnsupportedOperationException if the file system has no POSIX permissions
   */
  static Path copyOf(URL library, Path parent, String name) throws IOException {
    if (!(library.openConnection() instanceof JarURLConnection jar)) {
      throw new IOException("the library is not in a jar");
    }
    Path directory = ownDirectory(parent);
    // The JVM's cache of open jars would keep a jar that a redeployment has replaced.
    jar.setUseCaches(false);
    try (InputStream content = jar.getInputStream()) {
      JarEntry entry = jar.getJarEntry();
      Path copy = directory.resolve(Long.toHexString(entry.getCrc()) + "-" + name);
      if (!matches(copy, entry)) {
        deleteStaleFiles(directory);
        write(content, copy);
      }
      return copy;
    }
  }

  /** A running JVM may have mapped an earlier file, so that is replaced and never written. */
  private static void write(InputStream content, Path copy) throws IOException {
    Path draft = Files.createTempFile(copy.getParent(), null, null);
    try {
      Files.copy(content, draft, REPLACE_EXISTING);
      Files.move(draft, copy, ATOMIC_MOVE);
    } finally {
      Files.deleteIfExists(draft);
    }
  }

  private static Path ownDirectory(Path parent) throws IOException {
    // The property `user.name` can be set to another user.
    String user = ProcessHandle.current().info().user().orElse("");
    Path directory = parent.resolve("leasehold-cache-" + user);
    try {
      Files.createDirectory(directory, PosixFilePermissions.asFileAttribute(PRIVATE));
    } catch (FileAlreadyExistsException expected) {
      // It is checked like a new one.
    }
    PosixFileAttributes found =
        Files.readAttributes(directory, PosixFileAttributes.class, NOFOLLOW_LINKS);
    if (!found.isDirectory()
        || !found.owner().getName().equals(user)
        || !found.permissions().equals(PRIVATE)) {
      throw new IOException(directory + " is not private to this user");
    }
    return directory;
  }

  /** The checksum also finds a file that a power failure has left incomplete. */
  private static boolean matches(Path copy, JarEntry entry) throws IOException {
    if (copy.toFile().length() != entry.getSize()) {
      return false;
    }
    var checksum = new CRC32();
    ByteBuffer buffer = ByteBuffer.allocateDirect(1 << 18);
    try (FileChannel file = FileChannel.open(copy)) {
      while (file.read(buffer.clear()) >= 0) {
        checksum.update(buffer.flip());
      }
    }
    return checksum.getValue() == entry.getCrc();
  }

  /** Deletes the libraries of other builds, and the drafts of JVMs that were killed. */
  private static void deleteStaleFiles(Path directory) {
    File[] stale = directory.toFile().listFiles(NativeLibrary::isStale);
    for (File file : stale == null ? new File[0] : stale) {
      file.delete();
    }
  }
}
