package leasehold.spring;

import jakarta.persistence.EntityManager;
import jakarta.persistence.Tuple;
import java.math.BigDecimal;
import java.math.RoundingMode;
import java.sql.Timestamp;
import java.time.Duration;
import java.time.temporal.ChronoField;
import java.time.temporal.Temporal;
import java.util.ArrayList;
import java.util.Date;
import java.util.List;
import java.util.Objects;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.hibernate.Session;
import org.hibernate.SessionBuilder;
import org.hibernate.SessionFactory;
import org.hibernate.annotations.DynamicUpdate;
import org.hibernate.bytecode.enhance.spi.LazyPropertyInitializer;
import org.hibernate.dialect.MySQLDialect;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.event.spi.PreUpdateEvent;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.resource.jdbc.spi.StatementInspector;
import org.hibernate.type.BasicType;
import org.hibernate.type.ComponentType;
import org.hibernate.type.ManyToOneType;
import org.hibernate.type.Type;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.json.JsonParseException;
import org.springframework.boot.json.JsonParser;
import org.springframework.boot.json.JsonParserFactory;

/** Compares the state with which an entity was loaded to its row, before an update. */
final class RowComparison {
  private final SessionImplementor session;
  private final PreUpdateEvent update;

  /** The columns that the update writes. */
  private final List<Column> columns = new ArrayList<>();

  /**
   * {@code type} is null for an association, whose {@code loaded} value is the other entity's id.
   */
  private record Column(String path, @Nullable BasicType<?> type, @Nullable Object loaded) {
    String selection() {
      return type == null ? "id(e." + path + ")" : "e." + path;
    }

    @Nullable Object toStored(@Nullable Object value) {
      return type == null ? value : type.convertToRelationalValue(value);
    }

    boolean hasChangedTo(@Nullable Object value) {
      return (type == null || !type.isEqual(loaded, value))
          && !isStoredAs(toStored(loaded), toStored(value));
    }
  }

  RowComparison(SessionImplementor session, PreUpdateEvent update) {
    this.session = session;
    this.update = update;
    EntityPersister persister = update.getPersister();
    boolean writesAll = !persister.getMappedClass().isAnnotationPresent(DynamicUpdate.class);
    for (int i = 0; i < update.getOldState().length; i++) {
      Type type = persister.getPropertyTypes()[i];
      Object loaded = update.getOldState()[i];
      if (persister.getPropertyUpdateability()[i]
          && loaded != LazyPropertyInitializer.UNFETCHED_PROPERTY
          && (writesAll || type.isDirty(loaded, update.getState()[i], session))) {
        add(persister.getPropertyNames()[i], type, loaded);
      }
    }
  }

  private void add(String path, Type type, @Nullable Object loaded) {
    if (type instanceof ComponentType embedded) {
      for (int i = 0; i < embedded.getSubtypes().length; i++) {
        add(
            path + "." + embedded.getPropertyNames()[i],
            embedded.getSubtypes()[i],
            embedded.getPropertyValue(loaded, i));
      }
    } else if (type instanceof BasicType<?> basic) {
      columns.add(new Column(path, basic, loaded));
    } else if (type instanceof ManyToOneType) {
      var util = session.getEntityManagerFactory().getPersistenceUnitUtil();
      columns.add(new Column(path, null, loaded == null ? null : util.getIdentifier(loaded)));
    }
  }

  /** The properties that the update would write, although the row has another value by now. */
  List<String> findOverwritten() {
    List<String> changed = new ArrayList<>();
    Object[] row = columns.isEmpty() ? null : readRow();
    Object[] again = null;
    // Hibernate reports a deleted row itself.
    for (int i = 0; row != null && i < row.length; i++) {
      Column column = columns.get(i);
      if (column.hasChangedTo(row[i])) {
        // A type without equals() differs from everything, which a second copy of the row reveals.
        again = again == null ? readRow() : again;
        if (again != null
            && Objects.deepEquals(column.toStored(row[i]), column.toStored(again[i]))) {
          changed.add(column.path);
        }
      }
    }
    return changed;
  }

  /** Reads in the same transaction, but through another session, because this one is flushing. */
  private Object @Nullable [] readRow() {
    String query =
        "select %s from %s e where e = :entity"
            .formatted(
                columns.stream().map(Column::selection).collect(Collectors.joining(", ")),
                update.getPersister().getEntityName());
    SessionFactory factory = session.getSessionFactory();
    SessionBuilder builder =
        factory.withOptions().tenantIdentifier(session.getTenantIdentifierValue());
    if (session.getJdbcServices().getDialect() instanceof MySQLDialect) {
      // Only a locking read sees the changes since the transaction's first read.
      StatementInspector locking = sql -> sql + " for update";
      builder.statementInspector(locking);
    }
    return session.doReturningWork(
        connection -> {
          try (Session reader = builder.connection(connection).openSession()) {
            EntityManager jpa = reader;
            List<Tuple> rows =
                jpa.createQuery(query, Tuple.class)
                    .setParameter("entity", update.getEntity())
                    .getResultList();
            return rows.isEmpty() ? null : rows.get(0).toArray();
          }
        });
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
