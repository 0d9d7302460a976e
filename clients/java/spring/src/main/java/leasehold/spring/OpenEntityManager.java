package leasehold.spring;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.function.BiFunction;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import org.hibernate.LockMode;
import org.hibernate.Version;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.SessionImplementor;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Detects Hibernate entities that were loaded before a lock was taken. With {@code
 * spring.jpa.open-in-view}, a locked method gets the entities that its request loaded earlier, and
 * a fence cannot notice that.
 */
final class OpenEntityManager {
  static final String PROBLEM =
      "the open EntityManager has entities from before the lock, which may be out of date; set"
          + " spring.jpa.open-in-view=false, take the lock before the first read, or clear it"
          + " first";

  /** Bounds the cost of each lock in a batch that has loaded many entities. */
  private static final int WATCHED_MAX = 100;

  private OpenEntityManager() {}

  /** Whether a transaction that begins now would get earlier entities. */
  static boolean hasEntities() {
    return sessions().stream().anyMatch(session -> !session.getTransaction().isActive());
  }

  /**
   * Takes a snapshot of the most recently loaded entities. The returned supplier gives {@code
   * PROBLEM} if one of them has changed since.
   */
  static Supplier<Optional<String>> watchLatest() {
    BooleanSupplier hasChanged =
        watch(WATCHED_MAX, (entity, entry) -> entry.getPersister().getValues(entity));
    return () -> hasChanged.getAsBoolean() ? Optional.of(PROBLEM) : Optional.empty();
  }

  /**
   * Returns a supplier that is true if any entity that is loaded now differs from the state that it
   * was loaded with.
   */
  static BooleanSupplier watchAll() {
    return watch(Integer.MAX_VALUE, (entity, entry) -> entry.getLoadedState().clone());
  }

  private static BooleanSupplier watch(
      int limit, BiFunction<Object, EntityEntry, Object[]> baseline) {
    List<BooleanSupplier> changes = new ArrayList<>();
    for (SessionImplementor session : sessions()) {
      String version = Version.getVersionString();
      if (!version.startsWith("6.") && !version.startsWith("7.")) {
        throw new UnsupportedOperationException("it needs Hibernate 6 or 7, and found " + version);
      }
      var entries = session.getPersistenceContext().reentrantSafeEntityEntries();
      for (int i = Math.max(0, entries.length - limit); i < entries.length; i++) {
        Object entity = entries[i].getKey();
        EntityEntry entry = entries[i].getValue();
        // Skip an entity that a version or a row lock protects.
        if (entry.getVersion() == null
            && entry.getLoadedState() != null
            && !entry.getLockMode().greaterThan(LockMode.READ)) {
          Object[] before = baseline.apply(entity, entry);
          var persister = entry.getPersister();
          // An entity that is reloaded under the lock gets a new entry, and no longer counts.
          changes.add(
              () ->
                  session.isOpen()
                      && session.getPersistenceContext().getEntry(entity) == entry
                      && persister.findDirty(persister.getValues(entity), before, entity, session)
                          != null);
        }
      }
    }
    return () -> changes.stream().anyMatch(BooleanSupplier::getAsBoolean);
  }

  /** This thread's sessions that have entities. */
  private static List<SessionImplementor> sessions() {
    List<SessionImplementor> sessions = new ArrayList<>();
    for (Object resource : TransactionSynchronizationManager.getResourceMap().values()) {
      if (resource instanceof EntityManagerHolder holder
          && holder.getEntityManager().isOpen()
          && holder.getEntityManager().getDelegate() instanceof SessionImplementor session
          && session.getStatistics().getEntityCount() > 0) {
        sessions.add(session);
      }
    }
    return sessions;
  }
}
