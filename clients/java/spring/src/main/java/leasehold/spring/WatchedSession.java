package leasehold.spring;

import java.util.ArrayList;
import java.util.IdentityHashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.BiConsumer;
import org.hibernate.Hibernate;
import org.hibernate.LockMode;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.engine.spi.Status;
import org.hibernate.event.spi.PreUpdateEvent;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.proxy.HibernateProxy;
import org.jspecify.annotations.Nullable;

/**
 * A session that had entities when its thread took a lock. The previous holder may have changed
 * their rows. So each is refreshed when a result has it, or compared with its row before an update.
 */
final class WatchedSession {
  /** Only a session up to this size is searched for pending changes when a lock is taken. */
  private static final int SEARCHED_MAX = 100;

  private static final Set<String> UNCHECKED_TYPES = ConcurrentHashMap.newKeySet();

  final SessionImplementor session;

  /** Whether a query of the application is running, which may flush. */
  boolean isQuerying;

  private final Rows rows;
  private final Map<Object, EntityNote> notes = new IdentityHashMap<>();
  private final Set<Object> deleted = References.newSet();

  /** The types whose refresh has failed since the last lock was taken. */
  private final Set<Object> unreadable = References.newSet();

  /** The entities that have matched their rows since the last lock was taken. */
  private Set<Object> fresh = References.newSet();

  private @Nullable MethodView view;

  WatchedSession(SessionImplementor session) {
    this.session = session;
    rows = new Rows(session);
  }

  @Nullable EntityEntry entry(Object entity) {
    return session.getPersistenceContext().getEntry(entity);
  }

  void noteLock(boolean isFirst) {
    if (session.getStatistics().getEntityCount() <= SEARCHED_MAX) {
      List<Object> entities = new ArrayList<>();
      session.getPersistenceContext().managedEntitiesIterator().forEachRemaining(entities::add);
      for (Object entity : entities) {
        // Any other may have been changed under an earlier lock, which still needs the comparison.
        if ((isFirst || fresh.contains(entity)) && isModified(entity)) {
          note(entity).noteLock(state(entity));
        }
      }
    }
    fresh = References.newSet();
    unreadable.clear();
  }

  /** Notes that Hibernate has loaded, refreshed or inserted the entity. */
  void noteFresh(Object entity) {
    notes.remove(entity);
    deleted.remove(entity);
    fresh.add(entity);
    // A batch job detaches its entities, which must then be freed.
    if (fresh.size() > 2 * session.getStatistics().getEntityCount() + 1000) {
      fresh.removeIf(each -> entry(each) == null);
    }
  }

  /** Gives each note the present state of its entity. */
  void updateNotes(BiConsumer<EntityNote, Object[]> action) {
    notes.keySet().removeIf(entity -> entry(entity) == null);
    notes.forEach((entity, note) -> action.accept(note, state(entity)));
  }

  /** Notes the start of a method whose arguments lead to no entity, and returns its end. */
  Runnable enterMethod() {
    MethodView outer = view;
    var inner = new MethodView();
    view = inner;
    return () -> {
      view = outer;
      if (outer != null) {
        outer.addAll(inner);
      }
      // Its caller may know the older values. Only the method's pending changes stay excused.
      for (Object entity : inner.excused) {
        if (session.isOpen() && notes.containsKey(entity) && !isModified(entity)) {
          notes.get(entity).isExcused = false;
        }
      }
    };
  }

  /** Notes what the application gets from the session without a refresh. */
  void noteResult(@Nullable Object result) {
    List<Object> entities = entitiesIn(result);
    if (view != null) {
      view.add(entities);
    }
  }

  private List<Object> entitiesIn(@Nullable Object result) {
    List<Object> objects = References.objectsIn(result);
    if (objects.removeIf(each -> !(each instanceof HibernateProxy) && entry(each) == null)
        && view != null) {
      view.addUnknown();
    }
    return objects;
  }

  /** Refreshes the entities of a result, and those of the associations that were fetched. */
  void refresh(@Nullable Object result, Set<String> fetched) {
    List<Object> entities = entitiesIn(result);
    References.walk(session, entities, fetched::contains, this::refresh);
    if (view != null) {
      view.add(entities);
    }
  }

  private void refresh(List<Object> entities) {
    List<RowRefresh> refreshes = read(entities);
    Map<Object, List<Column>> changes = new IdentityHashMap<>();
    refreshes.forEach(each -> changes.put(each.entity, each.findChanged()));
    changes.values().removeIf(List::isEmpty);
    List<Object> doubtful =
        entities.stream().filter(each -> changes.containsKey(each) || isDoubtful(each)).toList();
    MethodView method = view;
    List<Object> unseen =
        method == null || doubtful.isEmpty() ? List.of() : method.findUnseen(session, doubtful);
    for (RowRefresh each : refreshes) {
      // The event of the load would remove the note, as it must after the application's refresh.
      EntityNote note = notes.get(each.entity);
      each.apply();
      fresh.add(each.entity);
      if (note != null) {
        notes.put(each.entity, note);
      }
    }
    changes.forEach(
        (entity, columns) -> {
          note(entity).refreshed.addAll(columns);
          note(entity).isExcused = false;
        });
    for (Object entity : unseen) {
      note(entity).isExcused = true;
      method.excused.add(entity);
    }
  }

  private boolean isDoubtful(Object entity) {
    EntityNote note = notes.get(entity);
    return note != null && !note.refreshed.isEmpty() && !note.isExcused && !isModified(entity);
  }

  /** Reads the rows of the entities that need a refresh. */
  private List<RowRefresh> read(List<Object> entities) {
    Map<EntityPersister, List<RowRefresh>> byType = new LinkedHashMap<>();
    for (Object entity : entities) {
      EntityEntry entry = fresh.contains(entity) ? null : entry(entity);
      if (entry == null || !canBeOutdated(entry)) {
        continue;
      }
      if (isModified(entity)) {
        note(entity).isRequested = true;
      } else if (!unreadable.contains(entry.getPersister())) {
        byType
            .computeIfAbsent(entry.getPersister(), type -> new ArrayList<>())
            .add(new RowRefresh(rows, entity, entry));
      }
    }
    List<RowRefresh> found = new ArrayList<>();
    byType.forEach(
        (type, all) -> {
          try {
            RowRefresh.readAll(all);
            for (RowRefresh each : all) {
              deleted.remove(each.entity);
              if (each.hasRow()) {
                found.add(each);
              } else {
                deleted.add(each.entity);
              }
            }
          } catch (UnsupportedOperationException e) {
            unreadable.add(type);
            warnUnchecked(type, e);
          }
        });
    return found;
  }

  private static boolean canBeOutdated(EntityEntry entry) {
    EntityPersister type = entry.getPersister();
    return !type.isVersioned()
        && entry.isExistsInDatabase()
        && (entry.getStatus() == Status.MANAGED || entry.getStatus() == Status.READ_ONLY)
        && !(entry.getLockMode() == LockMode.WRITE && RowComparison.writesAllColumns(type));
  }

  /** Whether the last refresh of this entity has found no row. */
  boolean isDeleted(Object entity) {
    return !deleted.isEmpty() && deleted.contains(Hibernate.unproxy(entity));
  }

  /**
   * Detaches the entity of a deleted row whose id the application uses again. Doing so earlier
   * would let a cascade from another entity insert that row.
   */
  void makeRoomFor(Object created) {
    for (Object old : deleted) {
      EntityEntry entry = entry(old);
      if (entry != null
          && old != created
          && entry.getPersister().isInstance(created)
          && !(created instanceof HibernateProxy)
          && Objects.equals(
              entry.getId(),
              session.getFactory().getPersistenceUnitUtil().getIdentifier(created))) {
        session.detach(old);
      }
    }
  }

  /** The columns in which this update may overwrite a newer value. */
  List<String> findOverwritten(PreUpdateEvent update) {
    Object entity = update.getEntity();
    EntityEntry entry = entry(entity);
    Object[] state = update.getState();
    if (entry.getVersion() != null || update.getOldState() == null) {
      return List.of();
    }
    deleted.remove(entity);
    EntityNote note = notes.get(entity);
    boolean hasRowLock = entry.getLockMode().greaterThan(LockMode.READ);
    List<String> found = List.of();
    if (note != null) {
      // The application has asked for that row lock, unless an earlier update has taken it.
      if (hasRowLock && entry.getLockMode() != LockMode.WRITE) {
        note.refreshed.clear();
      }
      note.noteCallbacks(state);
      found = note.findDoubtful(update.getOldState(), state);
    }
    boolean isEarlierChange = note != null && note.isAsAtLock(state);
    // A row lock already protects the row. Changes from before the lock are not its business, but
    // the columns that are written with them are, if the block reads them.
    if (found.isEmpty()
        && !fresh.contains(entity)
        && !hasRowLock
        && (!isEarlierChange || note.isRequested || isQuerying)) {
      try {
        found = RowComparison.findOverwritten(rows, update, !isEarlierChange);
      } catch (UnsupportedOperationException e) {
        warnUnchecked(update.getPersister(), e);
      }
    }
    if (found.isEmpty() && RowComparison.writesAllColumns(update.getPersister())) {
      fresh.add(entity);
    }
    return found;
  }

  private boolean isModified(Object entity) {
    EntityEntry entry = entry(entity);
    Object[] loaded = entry == null ? null : entry.getLoadedState();
    if (loaded == null || entry.getPersister().isVersioned()) {
      return false;
    }
    Object[] state = state(entity);
    return rows.columns(entry.getPersister()).stream()
        .anyMatch(column -> column.isModified(loaded, state));
  }

  private Object[] state(Object entity) {
    return entry(entity).getPersister().getValues(entity);
  }

  private EntityNote note(Object entity) {
    return notes.computeIfAbsent(
        entity, key -> new EntityNote(rows.columns(entry(key).getPersister())));
  }

  private static void warnUnchecked(EntityPersister type, RuntimeException e) {
    String name = type.getEntityName();
    if (UNCHECKED_TYPES.add(name)) {
      Log.warn(
          "a "
              + name
              + " from before a lock is not checked; give it a @Version: "
              + e.getMessage());
    }
  }
}
