package leasehold.spring;

import jakarta.persistence.EntityManagerFactory;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import org.hibernate.LockMode;
import org.hibernate.StaleObjectStateException;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.event.service.spi.EventListenerRegistrationException;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.PreUpdateEvent;
import org.hibernate.event.spi.PreUpdateEventListener;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.ListableBeanFactory;

/**
 * The Hibernate entities that one thread had loaded when it last took a lock. The previous holder
 * may have changed their rows, so each is compared with its row before it is updated under a lock.
 */
final class EarlierEntities {
  private static final ThreadLocal<EarlierEntities> CURRENT = new ThreadLocal<>();

  private static final Set<String> UNCHECKED_TYPES = ConcurrentHashMap.newKeySet();

  /** Set if this version of Hibernate does not work with the comparison. */
  private static volatile boolean isBroken;

  private int locks;

  /** Hibernate's own arrays, so that taking a lock does not visit each entity. */
  private final Map<SessionImplementor, Map.Entry<Object, EntityEntry>[]> loaded =
      new IdentityHashMap<>();

  /** The entities that have been indexed at an update, and not compared since. */
  private final Map<Object, SessionImplementor> unchecked = new IdentityHashMap<>();

  private EarlierEntities() {}

  /** Adds the listener at the start, before the application's queries can run. */
  static void listen(ListableBeanFactory beans) {
    try {
      for (var factory : beans.getBeanProvider(EntityManagerFactory.class)) {
        // A test's mock has no metamodel.
        Object model = factory.getMetamodel();
        if (model != null && model.getClass().getName().startsWith("org.hibernate.")) {
          factory
              .unwrap(SessionFactoryImplementor.class)
              .getServiceRegistry()
              .requireService(EventListenerRegistry.class)
              .appendListeners(EventType.PRE_UPDATE, new Listener());
        }
      }
    } catch (EventListenerRegistrationException expected) {
      // Two beans, or two contexts, share the factory.
    } catch (LinkageError e) {
      turnOff(e);
    }
  }

  /** Notes that this thread has taken a lock, and returns the action for its release. */
  static Runnable watch() {
    try {
      List<SessionImplementor> sessions = isBroken ? List.of() : OpenEntityManager.sessions();
      if (sessions.isEmpty() && CURRENT.get() == null) {
        return () -> {};
      }
      if (CURRENT.get() == null) {
        CURRENT.set(new EarlierEntities());
      }
      return CURRENT.get().add(sessions);
    } catch (LinkageError e) {
      turnOff(e);
      return () -> {};
    }
  }

  private synchronized Runnable add(List<SessionImplementor> sessions) {
    // A thread may keep one lock across many sessions.
    loaded.keySet().removeIf(session -> !session.isOpen());
    unchecked.values().removeIf(session -> !session.isOpen());
    for (SessionImplementor session : sessions) {
      loaded.put(session, session.getPersistenceContext().reentrantSafeEntityEntries());
    }
    locks++;
    var isReleased = new AtomicBoolean();
    return () -> {
      if (!isReleased.getAndSet(true)) {
        release();
      }
    };
  }

  private synchronized void release() {
    if (--locks == 0) {
      loaded.clear();
      unchecked.clear();
      if (CURRENT.get() == this) {
        CURRENT.remove();
      }
    }
  }

  /** Returns the session of an earlier entity, once. */
  private synchronized @Nullable SessionImplementor take(Object entity) {
    loaded.forEach(
        (session, entries) -> {
          for (var entry : entries) {
            unchecked.put(entry.getKey(), session);
          }
        });
    loaded.clear();
    return unchecked.remove(entity);
  }

  private static void turnOff(LinkageError e) {
    isBroken = true;
    Log.warn(
        "entities from before a lock are not checked, because that needs Hibernate 6 or 7: " + e);
  }

  private static final class Listener implements PreUpdateEventListener {
    @Override
    public boolean onPreUpdate(PreUpdateEvent event) {
      EarlierEntities earlier = CURRENT.get();
      try {
        SessionImplementor session =
            earlier == null || isBroken ? null : earlier.take(event.getEntity());
        EntityEntry entry =
            session == null || !session.isOpen()
                ? null
                : session.getPersistenceContext().getEntry(event.getEntity());
        // A version or a row lock already protects the row.
        if (entry != null
            && entry.getVersion() == null
            && event.getOldState() != null
            && !entry.getLockMode().greaterThan(LockMode.READ)) {
          List<String> changed = new RowComparison(session, event).findOverwritten();
          if (!changed.isEmpty()) {
            throw new Stale(event.getPersister().getEntityName(), event.getId(), changed);
          }
        }
      } catch (LinkageError e) {
        turnOff(e);
      } catch (IllegalArgumentException | UnsupportedOperationException e) {
        // Hibernate cannot translate the query for this mapping.
        String type = event.getPersister().getEntityName();
        if (UNCHECKED_TYPES.add(type)) {
          Log.warn("a " + type + " from before a lock is not checked; give it a @Version: " + e);
        }
      }
      return false;
    }
  }

  /** Hibernate 6 has no constructor that takes a message. */
  private static final class Stale extends StaleObjectStateException {
    private static final long serialVersionUID = 1;

    private final String changed;

    Stale(String entity, Object id, List<String> changed) {
      super(entity, id);
      this.changed = changed.toString();
    }

    @Override
    public String getMessage() {
      return getEntityName()
          + " "
          + getIdentifier()
          + " was loaded before the lock was taken, and its update would overwrite newer values of "
          + changed
          + "; take the lock before the first read, refresh the entity under the lock, or set"
          + " spring.jpa.open-in-view=false";
    }
  }
}
