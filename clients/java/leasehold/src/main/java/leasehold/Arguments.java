package leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.Collection;
import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * Checks arguments for faults that the native library cannot see, such as null. The native library
 * checks all ranges itself.
 */
final class Arguments {
  private static final Duration TIMEOUT_MAX = Duration.ofDays(99 * 365);

  private Arguments() {}

  static <T> T required(String what, @Nullable T value) {
    if (value == null) {
      throw new IllegalArgumentException(what + " is null; pass a value");
    }
    return value;
  }

  /** Refuses an unpaired surrogate, which would be encoded as `?` and so name another lock. */
  static String text(String what, String value) {
    if (!UTF_8.newEncoder().canEncode(required(what, value))) {
      throw new IllegalArgumentException(
          what + " has an unpaired surrogate; do not cut text inside a character");
    }
    return value;
  }

  static List<String> texts(String what, Collection<String> values) {
    return required("the list", values).stream().map(value -> text(what, value)).toList();
  }

  /** Shortens a timeout such as {@code Long.MAX_VALUE}, which is a usual way to say "forever". */
  static Duration timeout(Duration timeout) {
    return required("the timeout", timeout).compareTo(TIMEOUT_MAX) > 0 ? TIMEOUT_MAX : timeout;
  }
}
