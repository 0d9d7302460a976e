package leasehold;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.Comparator;
import java.util.List;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import leasehold.support.Child;
import leasehold.support.Warnings;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

@Tag("versions")
class ChecksTest extends WithEngine {
  @Test
  void onlyAResultWithWorkLeftWarns() throws Exception {
    try (var warnings = new Warnings()) {
      for (Object result :
          List.of(
              List.of(1),
              List.of(1).iterator(),
              List.of(1).stream(),
              Comparator.comparing(String::length))) {
        mutex.call(guard -> result);
      }
      assertThat(warnings.count("after the release")).isZero();
      Runnable lambda = () -> {};
      for (Object result :
          List.of(Stream.of(1).map(String::valueOf), new FutureTask<>(() -> 1), lambda)) {
        mutex.call(guard -> result);
      }
      assertThat(warnings.count("after the release")).isEqualTo(3);
    }
  }

  @Test
  void aBrokenCheckLogsOnceAndTheLockWorks() throws Exception {
    var calls = new AtomicInteger();
    var broken =
        new FutureTask<>(() -> 1) {
          @Override
          public boolean isDone() {
            calls.incrementAndGet();
            throw new NoSuchMethodError("renamed");
          }
        };
    try (var warnings = new Warnings()) {
      mutex.call(guard -> broken);
      mutex.call(guard -> broken);
      assertThat(warnings.count("is now off")).isOne();
      assertThat(calls).hasValue(1);
    }
  }

  @Test
  void theVariableSetsTheMode() throws Exception {
    assertThat(
            Child.javaWith("LEASEHOLD_CHECKS=off", Programs.class.getName(), "lazy", "memory:")
                .finish(0))
        .doesNotContain("after the release");
    assertThat(
            Child.javaWith("LEASEHOLD_CHECKS=no", Programs.class.getName(), "lazy", "memory:")
                .finish(0))
        .contains("after the release")
        .containsOnlyOnce("use warn, off or strict");
  }
}
