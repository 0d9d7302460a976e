package leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.nio.file.Path;
import leasehold.support.Child;
import leasehold.support.Servers;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** What {@code leasehold history} shows for the jobs of this library. */
class JobResultsTest {
  @Test
  void failedRunHasOnlyTheTypeOfItsException(@TempDir Path directory) throws Exception {
    String url = "sqlite:" + directory.resolve("locks.db");
    try (Client client = Leasehold.connect(url)) {
      assertThatThrownBy(
              () ->
                  client
                      .job("a")
                      .run(
                          guard -> {
                            throw new IOException("secret");
                          }))
          .isInstanceOf(IOException.class);
    }
    try (Child history =
        Child.start(Servers.BUILT.resolve("leasehold"), "history", "--engine", url)) {
      assertThat(history.finish(0))
          .contains("failed: java.io.IOException")
          .doesNotContain("secret");
    }
  }
}
