package leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.net.URI;
import java.net.URL;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.BasicFileAttributes;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.List;
import java.util.concurrent.Future;
import java.util.jar.JarEntry;
import java.util.jar.JarOutputStream;
import java.util.stream.Stream;
import leasehold.support.Await;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class LibraryCacheTest {
  @TempDir Path directory;

  private URL library(String content) throws IOException {
    // Each build replaces the last one, as in a redeployment.
    Path jar = directory.resolve("a.jar");
    Files.deleteIfExists(jar);
    try (var out = new JarOutputStream(Files.newOutputStream(jar))) {
      out.putNextEntry(new JarEntry("a.so"));
      out.write(content.getBytes(UTF_8));
    }
    return URI.create("jar:" + jar.toUri() + "!/a.so").toURL();
  }

  private Path copyOf(URL library) throws IOException {
    return LibraryCache.copyOf(library, directory, "a.so");
  }

  private static Object inode(Path file) throws IOException {
    return Files.readAttributes(file, BasicFileAttributes.class).fileKey();
  }

  @Test
  void eachBuildIsUnpackedOnceAndAnOldOneIsDeleted() throws IOException {
    Path one = copyOf(library("one"));
    Object first = inode(one);
    assertThat(copyOf(library("two"))).hasContent("two");
    assertThat(inode(copyOf(library("one")))).isEqualTo(first);
    one.toFile().setLastModified(1000);
    assertThat(copyOf(library("six"))).hasContent("six");
    assertThat(one).doesNotExist();
    assertThat(NativeLibrary.isStale(one.toFile())).isFalse();
  }

  @ParameterizedTest
  @ValueSource(strings = {"", "wh", "whale"})
  void aDamagedCopyIsReplaced(String damaged) throws IOException {
    Files.writeString(copyOf(library("whole")), damaged);
    assertThat(copyOf(library("whole"))).hasContent("whole");
  }

  @Test
  void concurrentFirstStartsEachGetTheWholeLibrary() throws Exception {
    String content = "x".repeat(1 << 22);
    URL library = library(content);
    List<Future<Long>> sizes =
        Stream.generate(() -> Await.inThread(() -> Files.size(copyOf(library)))).limit(8).toList();
    for (Future<Long> size : sizes) {
      assertThat(size.get()).isEqualTo(content.length());
    }
    assertThat(copyOf(library).getParent().toFile().list()).hasSize(1);
  }

  @Test
  void aDirectoryThatOthersCanWriteOrALinkIsNotUsed() throws IOException {
    URL library = library("one");
    Path cache = copyOf(library).getParent();
    Files.setPosixFilePermissions(cache, PosixFilePermissions.fromString("rwxrwx---"));
    assertThatThrownBy(() -> copyOf(library)).hasMessageContaining("not private");
    Files.setPosixFilePermissions(cache, PosixFilePermissions.fromString("rwx------"));
    Files.createSymbolicLink(cache, Files.move(cache, directory.resolve("elsewhere")));
    assertThatThrownBy(() -> copyOf(library)).hasMessageContaining("not private");
  }
}
