package leasehold.spring;

import java.util.List;
import java.util.Locale;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName.Form;
import org.springframework.boot.context.properties.source.ConfigurationPropertySources;
import org.springframework.boot.context.properties.source.IterableConfigurationPropertySource;
import org.springframework.core.env.Environment;
import org.springframework.core.env.SystemEnvironmentPropertySource;

/** Finds the properties that are meant for the starter, but that Spring does not bind. */
final class UnknownProperties {
  private static final String PREFIX = "leasehold";
  private static final List<String> KNOWN =
      Stream.concat(
              Stream.of("library", "tmpdir"),
              Stream.of(LeaseholdProperties.class.getRecordComponents())
                  .map(each -> each.getName().replaceAll("[A-Z]", "-$0").toLowerCase(Locale.ROOT)))
          .toList();

  private UnknownProperties() {}

  /** Refuses a near miss of a known property, and warns of other unknown ones. */
  static void check(Environment environment) {
    for (var source : ConfigurationPropertySources.get(environment)) {
      if (source instanceof IterableConfigurationPropertySource names) {
        boolean isVariable =
            source.getUnderlyingSource() instanceof SystemEnvironmentPropertySource;
        names.stream()
            .filter(name -> name.getNumberOfElements() > 1)
            .forEach(name -> check(environment, name, isVariable));
      }
    }
  }

  /**
   * Of variables, only a misspelt LEASEHOLD_URL counts, because the {@code leasehold} command and
   * Kubernetes set others with the same prefix.
   */
  private static void check(
      Environment environment, ConfigurationPropertyName name, boolean isVariable) {
    String prefix = name.getElement(0, Form.UNIFORM);
    List<String> rest =
        IntStream.range(1, name.getNumberOfElements())
            .filter(index -> !name.isNumericIndex(index))
            .mapToObj(index -> name.getElement(index, Form.UNIFORM))
            .toList();
    boolean isOurs = prefix.equals(PREFIX);
    if (isOurs && KNOWN.stream().anyMatch(known -> rest.equals(List.of(uniform(known))))
        || !isNear(prefix, PREFIX, 1)) {
      return;
    }
    for (String known : isVariable ? List.of("url") : KNOWN) {
      int edits = !isOurs ? 0 : known.length() > 5 ? 2 : 1;
      if (isNear(String.join("", rest), uniform(known), edits)) {
        if (hasPlaceholder(environment, known, prefix + String.join("", rest))) {
          return;
        }
        throw new Checks.Refusal(
            "the property %s is unknown, and would be ignored; write %s.%s, or remove it"
                .formatted(name, PREFIX, known));
      }
    }
    if (isOurs && !isVariable) {
      Log.warn(
          "the property "
              + name
              + " is unknown and ignored; correct it (leasehold.url sets the engine)");
    }
  }

  /** Whether a known property reads this name, as in {@code leasehold.url=${LEASEHOLD_URI}}. */
  private static boolean hasPlaceholder(Environment environment, String known, String name) {
    for (var source : ConfigurationPropertySources.get(environment)) {
      var property =
          source.getConfigurationProperty(ConfigurationPropertyName.of(PREFIX + "." + known));
      String value = property == null ? "" : property.getValue().toString();
      if (value
          .toLowerCase(Locale.ROOT)
          .replaceAll("[._-]", "")
          .matches(".*\\$\\{" + name + "[:}].*")) {
        return true;
      }
    }
    return false;
  }

  private static String uniform(String name) {
    return name.replace("-", "");
  }

  /**
   * Whether this many insertions, deletions, replacements or swaps turn one word into the other.
   */
  private static boolean isNear(String one, String other, int edits) {
    if (edits == 0) {
      return one.equals(other);
    }
    if (one.isEmpty() || other.isEmpty()) {
      return one.length() + other.length() <= edits;
    }
    String oneRest = one.substring(1);
    String otherRest = other.substring(1);
    if (one.charAt(0) == other.charAt(0)) {
      return isNear(oneRest, otherRest, edits);
    }
    boolean isSwap =
        oneRest.startsWith(other.substring(0, 1)) && otherRest.startsWith(one.substring(0, 1));
    return isSwap && isNear(one.substring(2), other.substring(2), edits - 1)
        || isNear(oneRest, otherRest, edits - 1)
        || isNear(oneRest, other, edits - 1)
        || isNear(one, otherRest, edits - 1);
  }
}
