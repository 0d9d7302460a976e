package leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/**
 * An immutable JSON value in a message to or from the native library; clients/binding defines the
 * messages. A missing field reads as null.
 */
record Json(@Nullable Object value) {
  private static final Json EMPTY = new Json(Map.of());

  /** Creates an object from alternating keys and values. */
  static Json of(@Nullable Object... fields) {
    return EMPTY.with(fields);
  }

  /** A copy of this object with further fields. A null value removes its field. */
  Json with(@Nullable Object... fields) {
    Map<Object, Object> copy = new LinkedHashMap<>(fields());
    for (int i = 0; i < fields.length; i += 2) {
      if (fields[i + 1] == null) {
        copy.remove(fields[i]);
      } else {
        copy.put(fields[i], fields[i + 1] instanceof Json json ? json.value : fields[i + 1]);
      }
    }
    return new Json(copy);
  }

  Map<?, ?> fields() {
    return value == null ? Map.of() : (Map<?, ?>) value;
  }

  Json get(String key) {
    return new Json(fields().get(key));
  }

  Json get(int index) {
    return new Json(((List<?>) Objects.requireNonNull(value)).get(index));
  }

  boolean has(String key) {
    return fields().get(key) != null;
  }

  String text() {
    return (String) Objects.requireNonNull(value);
  }

  long integer() {
    return ((Number) Objects.requireNonNull(value)).longValue();
  }

  double real() {
    return ((Number) Objects.requireNonNull(value)).doubleValue();
  }

  boolean isTrue() {
    return Boolean.TRUE.equals(value);
  }

  Duration duration() {
    return Duration.ofMillis(integer());
  }

  Instant instant() {
    return Instant.ofEpochMilli(integer());
  }

  <T> Optional<T> optional(Function<Json, T> read) {
    return value == null ? Optional.empty() : Optional.of(read.apply(this));
  }

  <T> List<T> list(Function<Json, T> read) {
    List<T> items = new ArrayList<>();
    for (Object item : (List<?>) Objects.requireNonNull(value)) {
      items.add(read.apply(new Json(item)));
    }
    return Collections.unmodifiableList(items);
  }

  List<Json> list() {
    return list(item -> item);
  }

  /** Encodes this value as UTF-8 JSON. A duration becomes its number of milliseconds. */
  byte[] bytes() {
    StringBuilder out = new StringBuilder(160);
    write(value, out);
    return out.toString().getBytes(UTF_8);
  }

  private static void write(@Nullable Object value, StringBuilder out) {
    String separator = "";
    if (value instanceof String text) {
      quote(text, out);
    } else if (value instanceof Duration time) {
      out.append(time.getSeconds() * 1e3 + time.getNano() / 1e6);
    } else if (value instanceof Map<?, ?> fields) {
      out.append('{');
      for (Map.Entry<?, ?> field : fields.entrySet()) {
        write(field.getKey(), out.append(separator));
        write(field.getValue(), out.append(':'));
        separator = ",";
      }
      out.append('}');
    } else if (value instanceof List<?> items) {
      out.append('[');
      for (Object item : items) {
        write(item, out.append(separator));
        separator = ",";
      }
      out.append(']');
    } else {
      out.append(value);
    }
  }

  private static void quote(String text, StringBuilder out) {
    out.append('"');
    for (int i = 0; i < text.length(); i++) {
      char c = text.charAt(i);
      if (c < ' ' || c == '"' || c == '\\') {
        out.append(String.format("\\u%04x", (int) c));
      } else {
        out.append(c);
      }
    }
    out.append('"');
  }
}
