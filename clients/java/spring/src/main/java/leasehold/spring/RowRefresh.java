package leasehold.spring;

import java.lang.reflect.Method;
import java.sql.Blob;
import java.sql.Clob;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import org.hibernate.Hibernate;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.event.service.spi.EventListenerGroup;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.PostLoadEvent;
import org.hibernate.event.spi.PostLoadEventListener;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.type.BasicType;
import org.hibernate.type.ComponentType;
import org.hibernate.type.EntityType;
import org.jspecify.annotations.Nullable;

/**
 * Copies a row into its unchanged entity. Hibernate's own refresh would also cascade to entities
 * with pending changes, and unload the collections.
 */
final class RowRefresh {
  final Object entity;
  private final Rows rows;
  private final EntityEntry entry;
  private final EntityPersister persister;
  private final Object[] state;
  private final List<Column> columns;
  private Object @Nullable [] row;

  RowRefresh(Rows rows, Object entity, EntityEntry entry) {
    this.rows = rows;
    this.entity = entity;
    this.entry = entry;
    persister = entry.getPersister();
    state = persister.getValues(entity);
    columns = rows.columns(persister).stream().filter(this::isReadable).toList();
  }

  /** A locator cannot be compared, and PostgreSQL reads large objects only in a transaction. */
  private boolean isReadable(Column column) {
    Class<?> type = column.type().getReturnedClass();
    return column.isFetched(state)
        && !Blob.class.isAssignableFrom(type)
        && !Clob.class.isAssignableFrom(type)
        && !(column.type() instanceof BasicType<?> basic
            && basic.getJdbcType().isLob()
            && !rows.session.isTransactionInProgress());
  }

  /** Reads the rows of entities of one type, together if their ids allow that. */
  static void readAll(List<RowRefresh> all) {
    RowRefresh first = all.get(0);
    if (first.hasLoadHook()) {
      throw new UnsupportedOperationException(
          "an interceptor or a PreLoad listener may change the values that Hibernate loads");
    }
    Map<Object, Object[]> found = Map.of();
    if (all.size() > 1 && Rows.hasBasicId(first.persister)) {
      List<Object> ids = all.stream().map(each -> each.entry.getId()).toList();
      found = first.rows.readAll(first.persister, ids, first.columns);
    }
    for (RowRefresh each : all) {
      each.row = each.columns.equals(first.columns) ? found.get(each.entry.getId()) : null;
      each.row = each.row == null ? each.read(each.columns) : each.row;
      each.row = each.row == null ? each.readInParts() : each.row;
    }
  }

  /**
   * Whether the application may decode a row's values, so that its entity must not get them raw.
   */
  private boolean hasLoadHook() {
    List<Class<?>> hooks = new ArrayList<>();
    listeners(EventType.PRE_LOAD)
        .fireEventOnEachListener(hooks, (listener, found) -> found.add(listener.getClass()));
    for (Method method : rows.session.getInterceptor().getClass().getMethods()) {
      if (method.getName().equals("onLoad")) {
        hooks.add(method.getDeclaringClass());
      }
    }
    return hooks.stream().anyMatch(hook -> !hook.getName().startsWith("org.hibernate."));
  }

  private <T> EventListenerGroup<T> listeners(EventType<T> type) {
    return persister
        .getFactory()
        .getServiceRegistry()
        .requireService(EventListenerRegistry.class)
        .getEventListenerGroup(type);
  }

  /** Some associations need a join, which hides the whole row if they are null. */
  private Object @Nullable [] readInParts() {
    List<Column> plain = columns.stream().filter(each -> !each.type().isEntityType()).toList();
    Object[] values = plain.size() == columns.size() ? null : read(plain);
    if (values == null) {
      return null;
    }
    Object[] all = new Object[columns.size()];
    for (int i = 0; i < all.length; i++) {
      int index = plain.indexOf(columns.get(i));
      Object[] part = index < 0 ? read(List.of(columns.get(i))) : values;
      all[i] = part == null ? null : part[Math.max(index, 0)];
    }
    return all;
  }

  private Object @Nullable [] read(List<Column> wanted) {
    return rows.read(persister, entity, wanted, false);
  }

  boolean hasRow() {
    return row != null;
  }

  /** The columns that have a newer value in the row. */
  List<Column> findChanged() {
    List<Column> changed = new ArrayList<>();
    for (int i = 0; row != null && i < row.length; i++) {
      if (columns.get(i).hasChanged(columns.get(i).valueIn(state), row[i])) {
        changed.add(columns.get(i));
      }
    }
    return changed;
  }

  void apply() {
    Map<String, @Nullable Object> fields = new HashMap<>();
    for (int i = 0; row != null && i < row.length; i++) {
      Column column = columns.get(i);
      if (column.differs(column.valueIn(state), row[i])) {
        fields.put(column.path(), toField(column, row[i]));
      }
    }
    if (fields.isEmpty()) {
      return;
    }
    SessionImplementor session = rows.session;
    for (int i = 0; i < state.length; i++) {
      String name = persister.getPropertyNames()[i];
      var property = new Column(persister, null, i, name, persister.getPropertyTypes()[i]);
      if (hasAny(fields, property)) {
        Object value = merge(property, state[i], fields);
        persister.setValue(entity, i, value);
        // A read-only entity has no loaded state.
        if (entry.getLoadedState() != null) {
          entry.getLoadedState()[i] = property.type().deepCopy(value, persister.getFactory());
        }
      }
    }
    // The entity's @PostLoad methods may derive other fields.
    var event = new PostLoadEvent(session.asEventSource());
    event.setEntity(entity).setId(entry.getId()).setPersister(persister);
    listeners(EventType.POST_LOAD)
        .fireEventOnEachListener(event, PostLoadEventListener::onPostLoad);
  }

  /** An association stays lazy only if it was, because it may be used after the session's end. */
  private @Nullable Object toField(Column column, @Nullable Object value) {
    if (value != null && column.type() instanceof EntityType other) {
      boolean isEager = Hibernate.isInitialized(column.fieldIn(state));
      return rows.session.internalLoad(other.getAssociatedEntityName(), value, isEager, isEager);
    }
    return value;
  }

  private static boolean hasAny(Map<String, ?> fields, Column part) {
    return fields.keySet().stream().anyMatch(path -> (path + ".").startsWith(part.path() + "."));
  }

  /** Changes an embedded object in place, because the application may refer to it. */
  private @Nullable Object merge(Column part, @Nullable Object current, Map<String, ?> fields) {
    if (!(part.type() instanceof ComponentType embedded)) {
      return fields.get(part.path());
    }
    Object[] values = embedded.getPropertyValues(current);
    for (int i = 0; i < embedded.getSubtypes().length; i++) {
      String path = part.path() + "." + embedded.getPropertyNames()[i];
      var inner = new Column(persister, part, i, path, embedded.getSubtypes()[i]);
      values[i] = hasAny(fields, inner) ? merge(inner, values[i], fields) : values[i];
    }
    if (Arrays.stream(values).allMatch(Objects::isNull)) {
      return null;
    }
    // A query creates a missing one in the way that its mapping asks for.
    Object[] created = current == null ? read(List.of(part)) : null;
    Object target = created == null ? current : created[0];
    return target == null ? null : embedded.replacePropertyValues(target, values, rows.session);
  }
}
