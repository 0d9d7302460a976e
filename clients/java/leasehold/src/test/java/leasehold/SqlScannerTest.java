package leasehold;

import static org.assertj.core.api.Assertions.assertThat;

import java.nio.file.Files;
import leasehold.support.Servers;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class SqlScannerTest {
  @Test
  void everySharedCaseHasItsVerdict() throws Exception {
    byte[] table = Files.readAllBytes(Servers.CHECKOUT.resolve("clients/binding/statements.json"));
    assertThat(JsonParser.parse(table).list())
        .isNotEmpty()
        .filteredOn(
            row ->
                ends(row.get("dialect").text(), row.get("sql").text()) != row.get("ends").isTrue())
        .isEmpty();
  }

  @ParameterizedTest
  @ValueSource(strings = {"'OFF'", "\"off\", @a = 'ON'", "FALSE"})
  void autocommitMayBeTurnedOff(String value) {
    assertThat(ends("mysql", "SET autocommit = " + value)).isFalse();
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgres", "mysql", "sqlite"})
  void longAndUnterminatedTextStaysText(String dialect) {
    String insert = "INSERT INTO t VALUES ('" + "it''s\\n; commit".repeat(20_000);
    assertThat(ends(dialect, insert + "\\")).isFalse();
    assertThat(ends(dialect, insert + "'); COMMIT")).isTrue();
  }

  private static boolean ends(String dialect, String sql) {
    return new SqlScanner(sql, dialect, dialect.equals("mysql")).endsTransaction();
  }
}
