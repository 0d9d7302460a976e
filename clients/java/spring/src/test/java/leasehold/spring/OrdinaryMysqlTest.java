package leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.List;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.support.TransactionTemplate;

/** Correct programs on MySQL, whose default isolation level is REPEATABLE READ. */
class OrdinaryMysqlTest extends OrdinaryTest {
  OrdinaryMysqlTest() {
    super("mysql");
  }

  @InBothModes
  void aTransactionTakesItsLockBeforeItsFirstStatement(Mode mode) {
    transaction(
        status -> {
          mutex(mode, "bank-api").run(WAIT, guard -> debit());
          log(name(1));
        });
    assertThat(balance()).isEqualTo(90);
    assertThat(events()).containsExactly("Ann");
  }

  @InBothModes
  void aTransactionNestsTwoLocksBeforeItsFirstStatement(Mode mode) {
    transaction(
        status ->
            mutex(mode, "bank-api")
                .run(WAIT, bank -> mutex(mode, "crm-api").run(WAIT, crm -> log(name(1)))));
    assertThat(events()).containsExactly("Ann");
  }

  @InBothModes
  void aTransactionUnderReadCommittedWorksOnBothSidesOfTheLock(Mode mode) {
    TransactionTemplate readCommitted = template(Propagation.REQUIRED);
    readCommitted.setIsolationLevel(TransactionDefinition.ISOLATION_READ_COMMITTED);
    run(
        readCommitted,
        status -> {
          log(name(1));
          mutex(mode, "crm-api").run(WAIT, guard -> log(name(2)));
        });
    assertThat(events()).containsExactly("Ann", "Bob");
  }

  @InBothModes
  void costARequestReadsItsUserAndThenDebitsWithAnAtomicUpdate(Mode mode) {
    isRefusedByDefault(
        mode,
        status -> {
          log(name(1));
          mutex(mode, "bank-api").run(WAIT, guard -> debit());
        });
    assertThat(balance()).isEqualTo(mode == Mode.DEFAULT ? 100 : 90);
  }

  @InBothModes
  void costATransactionLocksAFileForEachBuyerInTurn(Mode mode) {
    isRefusedByDefault(
        mode,
        status -> {
          for (int id : List.of(1, 2)) {
            mutex(mode, "file/" + id).run(WAIT, guard -> log(name(id)));
          }
        });
    assertThat(events()).isEqualTo(mode == Mode.DEFAULT ? List.of() : List.of("Ann", "Bob"));
  }

  private void debit() {
    jdbc.update("UPDATE buyer SET balance = balance - 10 WHERE id = 1");
  }

  private void isRefusedByDefault(Mode mode, Body body) {
    if (mode == Mode.DEFAULT) {
      assertThatThrownBy(() -> transaction(body))
          .hasMessageContainingAll("READ COMMITTED", "endsWithBlock");
    } else {
      transaction(body);
    }
  }
}
