package leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;

import java.nio.file.Files;
import java.nio.file.Path;
import leasehold.support.Child;
import leasehold.support.Database;
import leasehold.support.Pages;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Runs the Java blocks of the README and of docs/java.md. */
class ManualTest {
  @Test
  void theExamplesRun(@TempDir Path directory) throws Exception {
    String code =
        String.join("", Pages.blocks("README.md", "java"))
            + String.join("", Pages.blocks("docs/java.md", "java"));
    Path program =
        Files.writeString(
            directory.resolve("Manual.java"),
            """
            import java.nio.file.*;
            import java.sql.*;
            import java.time.*;
            import java.util.*;
            import java.util.concurrent.*;
            import java.util.concurrent.locks.*;
            import leasehold.*;
            import org.springframework.jdbc.datasource.*;

            class Manual {
              static void sellOne(Connection db) throws SQLException {
                db.createStatement().execute("UPDATE stock SET quantity = quantity - 1");
              }

              public static void main(String[] arguments) throws Exception {
                String url = arguments[0], user = arguments[1], password = "";
                var dataSource = new DriverManagerDataSource(url, user, password);
                // Warnings come from another thread, and would split the output.
                var logger = java.util.logging.Logger.getLogger("");
                logger.removeHandler(logger.getHandlers()[0]);
                %s
              }
            }
            """
                // No wait may time out on a loaded machine.
                .formatted(code.replace("ofSeconds(5)", "ofMinutes(5)")));
    Database database = Database.create("postgres");
    database.execute("CREATE TABLE stock AS SELECT 42 AS id, 5 AS quantity");
    String output =
        Child.start(
                "env",
                "XDG_STATE_HOME=" + directory,
                Child.JAVA,
                "-XX:TieredStopAtLevel=1",
                Child.options(),
                program,
                database.url(),
                database.user())
            .finish(0);
    assertThat(output.lines().filter(line -> line.matches("token \\d+"))).hasSize(2);
    assertThat(database.number("SELECT quantity FROM stock")).isOne();
    // The wrong example's export may print at any time.
    assertThat((output + "\n").replace("exporting\n", ""))
        .contains(Pages.blocks("docs/java.md", "text"));
  }
}
