package leasehold;

import java.nio.file.Path;
import java.util.Collections;
import java.util.List;
import java.util.stream.Stream;
import leasehold.support.Database;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.io.TempDir;

/** Runs the shared scenarios that need a database. */
class TransactionScenariosTest {
  private static final List<String> LACKS = List.of("keepsOnlyWriters", "undoReleases");

  @TestFactory
  Stream<DynamicTest> scenarios(@TempDir Path directory) throws Exception {
    Database database = Database.create("postgres");
    database.execute(
        "CREATE TABLE log (id int)",
        "CREATE FUNCTION reads() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM log'",
        "CREATE FUNCTION writes() RETURNS int LANGUAGE sql"
            + " AS 'INSERT INTO log VALUES (1) RETURNING id'");
    Fence.jdbc(database.source()).createTable();
    return ScenariosTest.tests(
        directory,
        needs -> needs.contains("transaction") && Collections.disjoint(needs, LACKS),
        database);
  }
}
