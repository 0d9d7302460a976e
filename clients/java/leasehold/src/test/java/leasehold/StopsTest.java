package leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.List;
import java.util.Optional;
import leasehold.support.Child;
import leasehold.support.Warnings;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Jobs that return after a stop. */
@Tag("versions")
class StopsTest extends WithEngine {
  @ParameterizedTest
  @CsvSource({
    ",, stopped, 2",
    "true,, succeeded, 0",
    "false,, stopped, 0",
    "true, false, stopped, 0",
    "false, true, succeeded, 0"
  })
  void theJobPrecedesItsClientAndEachUndeclaredRunWarns(
      Boolean ofClient, Boolean ofJob, String end, int warned) throws Exception {
    Leasehold.Builder builder = engine.builder();
    Optional.ofNullable(ofClient).ifPresent(builder::finishesOnStop);
    try (var warnings = new Warnings();
        Client declared = builder.connect()) {
      Job job = declared.job("payout").onceFor("march");
      for (int i = 0; i < 2; i++) {
        assertThat(Programs.returnAtInterrupt(ofJob == null ? job : job.finishesOnStop(ofJob)))
            .isEqualTo(end);
      }
      assertThat(warnings.count("`payout` for `march` returned after a stop")).isEqualTo(warned);
    }
  }

  @Test
  void workCanGiveUpWhateverItsClientDeclares() throws Exception {
    try (var warnings = new Warnings();
        Client declared = engine.builder().finishesOnStop(true).connect()) {
      for (Job job : List.of(client.job("a"), declared.job("b"))) {
        job.run(Guard::markStopped);
        assertThatThrownBy(
                () ->
                    job.run(
                        guard -> {
                          Thread.currentThread().interrupt();
                          Thread.sleep(1);
                        }))
            .isInstanceOf(InterruptedException.class);
        assertThat(job.history()).map(Run::succeeded).containsExactly(false, false);
      }
      assertThat(warnings.count("returned after a stop")).isZero();
    }
  }

  @ParameterizedTest
  @CsvSource({"1, 0, '[succeeded, stopped]'", "yes, 1, 'use 1, true, 0 or false'"})
  void theVariableIsTheClientsDefault(String value, int status, String output) throws Exception {
    assertThat(
            Child.javaWith(
                    "LEASEHOLD_FINISHES_ON_STOP=" + value,
                    Programs.class.getName(),
                    "interrupted",
                    "memory:")
                .finish(status))
        .contains(output);
  }
}
