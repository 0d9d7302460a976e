package leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/** Reads the JSON that the native library writes, and assumes that it is valid. */
final class JsonParser {
  private final String text;
  private int position;

  private JsonParser(String text) {
    this.text = text;
  }

  static Json parse(byte[] bytes) {
    return new Json(new JsonParser(new String(bytes, UTF_8)).value());
  }

  private @Nullable Object value() {
    if (accept('"')) {
      return string();
    }
    if (accept('{')) {
      Map<@Nullable Object, @Nullable Object> fields = new HashMap<>();
      while (!accept('}')) {
        Object key = value();
        accept(':');
        fields.put(key, value());
        accept(',');
      }
      return fields;
    }
    if (accept('[')) {
      List<@Nullable Object> items = new ArrayList<>();
      while (!accept(']')) {
        items.add(value());
        accept(',');
      }
      return items;
    }
    return literal();
  }

  private boolean accept(char expected) {
    while (text.charAt(position) <= ' ') {
      position++;
    }
    if (text.charAt(position) != expected) {
      return false;
    }
    position++;
    return true;
  }

  private @Nullable Object literal() {
    int start = position;
    boolean isWhole = true;
    for (char c;
        (c = text.charAt(position)) > ' ' && c != ',' && c != ']' && c != '}';
        position++) {
      isWhole &= c != '.' && c != 'e';
    }
    return switch (text.charAt(start)) {
      case 'n' -> null;
      case 't' -> true;
      case 'f' -> false;
      default -> {
        // An unlimited time is too large for a long. It is read as a double, which later converts
        // to Long.MAX_VALUE.
        if (!isWhole || position - start > 18) {
          yield Double.valueOf(text.substring(start, position));
        }
        yield Long.parseLong(text, start, position, 10);
      }
    };
  }

  private String string() {
    int start = position;
    while (text.charAt(position) != '"' && text.charAt(position) != '\\') {
      position++;
    }
    if (text.charAt(position) == '"') {
      return text.substring(start, position++);
    }
    StringBuilder out = new StringBuilder().append(text, start, position);
    for (char c = text.charAt(position++); c != '"'; c = text.charAt(position++)) {
      out.append(c == '\\' ? escape() : c);
    }
    return out.toString();
  }

  private char escape() {
    char c = text.charAt(position++);
    if (c == 'u') {
      position += 4;
      return (char) Integer.parseInt(text, position - 4, position, 16);
    }
    int index = "bfnrt".indexOf(c);
    return index < 0 ? c : "\b\f\n\r\t".charAt(index);
  }
}
