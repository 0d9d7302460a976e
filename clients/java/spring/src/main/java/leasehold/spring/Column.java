package leasehold.spring;

import jakarta.persistence.PersistenceException;
import java.math.BigDecimal;
import java.math.RoundingMode;
import java.sql.Timestamp;
import java.time.Duration;
import java.time.temporal.ChronoField;
import java.time.temporal.Temporal;
import java.util.Date;
import java.util.Objects;
import java.util.stream.Stream;
import org.hibernate.bytecode.enhance.spi.LazyPropertyInitializer;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.type.BasicType;
import org.hibernate.type.ComponentType;
import org.hibernate.type.Type;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.json.JsonParseException;
import org.springframework.boot.json.JsonParser;
import org.springframework.boot.json.JsonParserFactory;

/**
 * A value or a foreign key of an entity, and how to compare it. {@code index} is its position in
 * the embedded object {@code parent}, or else in the entity's state.
 */
record Column(
    EntityPersister persister, @Nullable Column parent, int index, String path, Type type) {
  /** The position of the property that contains it in the entity's state. */
  int property() {
    return parent == null ? index : parent.property();
  }

  boolean isFetched(Object[] state) {
    return state[property()] != LazyPropertyInitializer.UNFETCHED_PROPERTY;
  }

  /** Whether an update of an entity that was loaded with this state can write it. */
  boolean isWritten(Object[] loaded) {
    return persister.getPropertyUpdateability()[property()] && isFetched(loaded);
  }

  @Nullable Object fieldIn(Object[] state) {
    if (parent == null) {
      return state[index];
    }
    Object owner = parent.fieldIn(state);
    return owner == null ? null : ((ComponentType) parent.type).getPropertyValue(owner, index);
  }

  /** Its value as {@link Rows} reads it, so an association is the other entity's id. */
  @Nullable Object valueIn(Object[] state) {
    Object field = isFetched(state) ? fieldIn(state) : null;
    return field != null && type.isEntityType()
        ? persister.getFactory().getPersistenceUnitUtil().getIdentifier(field)
        : field;
  }

  /** Whether the application has changed it between these states of an entity. */
  boolean isModified(Object[] loaded, Object[] state) {
    return isWritten(loaded)
        && (differs(valueIn(loaded), valueIn(state))
            // A new entity may have no id yet.
            || (fieldIn(loaded) == null) != (fieldIn(state) == null));
  }

  boolean differs(@Nullable Object one, @Nullable Object other) {
    return (type.isEntityType() || !type.isEqual(one, other))
        && !Objects.deepEquals(toStored(one), toStored(other));
  }

  /** Whether the row's value is more than the database's form of the loaded one. */
  boolean hasChanged(@Nullable Object loaded, @Nullable Object row) {
    return differs(loaded, row) && !isStoredAs(toStored(loaded), toStored(row));
  }

  private @Nullable Object toStored(@Nullable Object value) {
    try {
      return type instanceof BasicType<?> basic ? basic.convertToRelationalValue(value) : value;
    } catch (PersistenceException e) {
      // A converter may refuse a value that the application never stores, such as null.
      return value;
    }
  }

  /**
   * Whether a column may have rounded, padded or reformatted a value in this way. After the session
   * has written an entity, its state has the values that were sent.
   */
  private static boolean isStoredAs(@Nullable Object sent, @Nullable Object stored) {
    if (sent instanceof BigDecimal exact && stored instanceof BigDecimal rounded) {
      return exact.setScale(rounded.scale(), RoundingMode.HALF_UP).equals(rounded);
    }
    if (sent instanceof Double exact && stored instanceof Double rounded) {
      // A column with single precision returns a float, or the shortest text for one.
      float single = exact.floatValue();
      return rounded.equals(exact)
          || rounded == single
          || rounded == Double.parseDouble(Float.toString(single))
          || isDecimal(exact, rounded);
    }
    if (sent instanceof String text && stored instanceof String padded) {
      return text.stripTrailing().equals(padded.stripTrailing()) || isSameJson(text, padded);
    }
    if (toTemporal(sent) instanceof Temporal exact
        && toTemporal(stored) instanceof Temporal rounded
        && rounded.isSupported(ChronoField.NANO_OF_SECOND)) {
      long unit = 1;
      while (unit < 1_000_000_000 && rounded.get(ChronoField.NANO_OF_SECOND) % (unit * 10) == 0) {
        unit *= 10;
      }
      return Duration.between(exact, rounded).abs().compareTo(Duration.ofNanos(unit)) < 0;
    }
    return Objects.deepEquals(sent, stored);
  }

  /** A double does not show its column's scale, so this assumes at least two places. */
  private static boolean isDecimal(double exact, double rounded) {
    if (!Double.isFinite(exact) || !Double.isFinite(rounded)) {
      return false;
    }
    BigDecimal stored = BigDecimal.valueOf(rounded);
    return isStoredAs(BigDecimal.valueOf(exact), stored.setScale(Math.max(stored.scale(), 2)));
  }

  /** A JSON column changes the spaces, and the order of keys. */
  private static boolean isSameJson(String sent, String stored) {
    if (!Stream.of(sent, stored).allMatch(text -> text.matches("(?s)\\s*[\\[{].*[]}]\\s*"))) {
      return false;
    }
    try {
      JsonParser parser = JsonParserFactory.getJsonParser();
      return parser.parseList("[" + sent + "]").equals(parser.parseList("[" + stored + "]"));
    } catch (JsonParseException e) {
      return false;
    }
  }

  private static @Nullable Object toTemporal(@Nullable Object value) {
    return value instanceof Date date
            && (date instanceof Timestamp || date.getClass() == Date.class)
        ? date.toInstant()
        : value;
  }
}
