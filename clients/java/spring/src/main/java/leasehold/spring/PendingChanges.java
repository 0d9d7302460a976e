package leasehold.spring;

import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BooleanSupplier;
import org.hibernate.LockMode;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.CollectionEntry;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.persister.collection.CollectionPersister;
import org.hibernate.type.Type;
import org.springframework.orm.jpa.EntityManagerHolder;

/**
 * What a Hibernate session would write at its next flush. Hibernate's own {@code isDirty()} is of
 * no use here, because it can cascade, run the application's callbacks, and throw.
 */
record PendingChanges(SessionImplementor session) {
  /** Throws for another provider of JPA. */
  static PendingChanges of(Object holder) {
    return new PendingChanges(
        (SessionImplementor) ((EntityManagerHolder) holder).getEntityManager().getDelegate());
  }

  boolean areNone() {
    return !session.getActionQueue().hasAnyQueuedActions() && hasOnly(Map.of());
  }

  /** The result tells whether nothing has been changed since this call. */
  BooleanSupplier watch() {
    List<Integer> queued = queued();
    Map<Object, Object[]> changed = new IdentityHashMap<>();
    for (var each : session.getPersistenceContext().reentrantSafeEntityEntries()) {
      EntityEntry entry = each.getValue();
      if (differs(each.getKey(), entry, entry.getLoadedState())) {
        Type[] types = entry.getPersister().getPropertyTypes();
        Object[] values = entry.getPersister().getValues(each.getKey());
        for (int i = 0; i < values.length; i++) {
          values[i] = types[i].deepCopy(values[i], session.getFactory());
        }
        changed.put(each.getKey(), values);
      }
    }
    return () -> queued.equals(queued()) && hasOnly(changed);
  }

  private List<Integer> queued() {
    var queue = session.getActionQueue();
    return List.of(queue.numberOfInsertions(), queue.numberOfDeletions());
  }

  /** Whether these entities have these values, and everything else is as it was loaded. */
  private boolean hasOnly(Map<Object, Object[]> changed) {
    for (var each : session.getPersistenceContext().reentrantSafeEntityEntries()) {
      EntityEntry entry = each.getValue();
      Object[] expected = changed.getOrDefault(each.getKey(), entry.getLoadedState());
      // With this mode, the commit raises the version.
      if (entry.getLockMode() == LockMode.OPTIMISTIC_FORCE_INCREMENT
          || differs(each.getKey(), entry, expected)) {
        return false;
      }
    }
    var isClean = new AtomicBoolean(true);
    session
        .getPersistenceContext()
        .forEachCollectionEntry(
            (collection, entry) -> isClean.compareAndSet(true, !isDirty(collection, entry)), true);
    return isClean.get();
  }

  /** A read-only entity has no expected values. */
  private static boolean differs(Object entity, EntityEntry entry, Object[] expected) {
    if (expected == null) {
      return false;
    }
    Type[] types = entry.getPersister().getPropertyTypes();
    Object[] values = entry.getPersister().getValues(entity);
    for (int i = 0; i < values.length; i++) {
      if (values[i] != expected[i] && !types[i].isSame(expected[i], values[i])) {
        return true;
      }
    }
    return false;
  }

  private static boolean isDirty(PersistentCollection<?> collection, CollectionEntry entry) {
    CollectionPersister persister = entry.getLoadedPersister();
    return collection.isDirty()
        || collection.wasInitialized()
            && persister != null
            && persister.isMutable()
            && !collection.equalsSnapshot(persister);
  }
}
