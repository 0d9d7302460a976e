package leasehold.spring;

import jakarta.persistence.EntityManagerFactory;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BiConsumer;
import java.util.function.Consumer;
import org.hibernate.SessionEventListener;
import org.hibernate.StaleObjectStateException;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.event.service.spi.EventListenerRegistrationException;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.PostInsertEvent;
import org.hibernate.event.spi.PostInsertEventListener;
import org.hibernate.event.spi.PostLoadEvent;
import org.hibernate.event.spi.PostLoadEventListener;
import org.hibernate.event.spi.PreUpdateEvent;
import org.hibernate.event.spi.PreUpdateEventListener;
import org.hibernate.persister.entity.EntityPersister;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.orm.jpa.EntityManagerHolder;

/**
 * Passes Hibernate's events to the {@link WatchedSession}s of a thread, for as long as that thread
 * has locks.
 */
final class EarlierEntities {
  private static final ThreadLocal<EarlierEntities> CURRENT = new ThreadLocal<>();

  /** Set if this version of Hibernate does not work with the hooks. */
  private static volatile boolean isBroken;

  private int locks;

  /** Another thread may release the last lock, and so clear it. */
  private final List<WatchedSession> sessions = new CopyOnWriteArrayList<>();

  private EarlierEntities() {}

  /** Adds the listeners at the start, before the application's queries can run. */
  static void listen(ListableBeanFactory beans) {
    for (var factory : beans.getBeanProvider(EntityManagerFactory.class)) {
      // A test's mock has no metamodel.
      Object model = factory.getMetamodel();
      if (model != null && model.getClass().getName().startsWith("org.hibernate.")) {
        guard(() -> listen(factory.unwrap(SessionFactoryImplementor.class)));
      }
    }
  }

  private static void listen(SessionFactoryImplementor factory) {
    try {
      var registry = factory.getServiceRegistry().requireService(EventListenerRegistry.class);
      var listener = new Listener();
      registry.appendListeners(EventType.PRE_UPDATE, listener);
      registry.appendListeners(EventType.POST_LOAD, listener);
      registry.appendListeners(EventType.POST_INSERT, listener);
    } catch (EventListenerRegistrationException expected) {
      // Two beans, or two contexts, share the factory.
    }
  }

  /** Notes that this thread has taken a lock, and returns the action for its release. */
  static Runnable watch() {
    try {
      List<EntityManagerHolder> holders = isBroken ? List.of() : OpenEntityManager.withEntities();
      if (holders.isEmpty() && CURRENT.get() == null) {
        return () -> {};
      }
      if (CURRENT.get() == null) {
        CURRENT.set(new EarlierEntities());
      }
      return CURRENT.get().add(holders);
    } catch (LinkageError e) {
      turnOff(e);
      return () -> {};
    }
  }

  private synchronized Runnable add(List<EntityManagerHolder> holders) {
    // A thread may keep one lock across many sessions.
    sessions.removeIf(watched -> !watched.session.isOpen());
    for (EntityManagerHolder holder : holders) {
      SessionImplementor session = OpenEntityManager.session(holder);
      if (ResultProxy.install(holder, session)) {
        session.addEventListeners(new Flushes());
      }
      WatchedSession known = find(session);
      WatchedSession watched = known == null ? new WatchedSession(session) : known;
      watched.noteLock(known == null);
      if (known == null) {
        sessions.add(watched);
      }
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
      sessions.clear();
      if (CURRENT.get() == this) {
        CURRENT.remove();
      }
    }
  }

  /** Notes that a {@link Locked} method has its lock, and returns the action for its end. */
  static Runnable enterMethod(Object[] arguments) {
    if (watched().isEmpty() || !References.objectsIn(arguments).isEmpty()) {
      return () -> {};
    }
    List<Runnable> ends = watched().stream().map(WatchedSession::enterMethod).toList();
    return () -> ends.forEach(EarlierEntities::guard);
  }

  private static List<WatchedSession> watched() {
    EarlierEntities earlier = CURRENT.get();
    return earlier == null || isBroken ? List.of() : earlier.sessions;
  }

  static @Nullable WatchedSession find(SessionImplementor session) {
    return watched().stream().filter(each -> each.session == session).findAny().orElse(null);
  }

  private static void withSessionOf(Object entity, Consumer<WatchedSession> action) {
    for (WatchedSession each : watched()) {
      guard(
          () -> {
            if (each.session.isOpen() && each.entry(entity) != null) {
              action.accept(each);
            }
          });
    }
  }

  /** Runs code that uses Hibernate's SPI, which an untested version may lack. */
  static void guard(Runnable action) {
    try {
      action.run();
    } catch (LinkageError e) {
      turnOff(e);
    }
  }

  private static void turnOff(LinkageError e) {
    isBroken = true;
    Log.warn(
        "entities from before a lock are not checked, because that needs Hibernate 6 or 7: " + e);
  }

  private static final class Listener
      implements PreUpdateEventListener, PostLoadEventListener, PostInsertEventListener {
    @Override
    public void onPostLoad(PostLoadEvent event) {
      noteFresh(event.getEntity());
    }

    @Override
    public void onPostInsert(PostInsertEvent event) {
      noteFresh(event.getEntity());
    }

    private static void noteFresh(Object entity) {
      if (CURRENT.get() != null) {
        withSessionOf(entity, watched -> watched.noteFresh(entity));
      }
    }

    @Override
    public boolean requiresPostCommitHandling(EntityPersister persister) {
      return false;
    }

    @Override
    public boolean onPreUpdate(PreUpdateEvent event) {
      if (CURRENT.get() != null) {
        withSessionOf(event.getEntity(), watched -> check(watched, event));
      }
      return false;
    }

    private static void check(WatchedSession watched, PreUpdateEvent event) {
      List<String> changed = watched.findOverwritten(event);
      if (!changed.isEmpty()) {
        throw new Stale(event.getPersister().getEntityName(), event.getId(), changed);
      }
    }
  }

  /** Tells the application's changes from those that callbacks make during a flush. */
  private static final class Flushes implements SessionEventListener {
    private static final long serialVersionUID = 1;

    @Override
    public void flushStart() {
      updateNotes(EntityNote::noteFlush);
    }

    @Override
    public void partialFlushStart() {
      updateNotes(EntityNote::noteFlush);
    }

    @Override
    public void flushEnd(int entities, int collections) {
      updateNotes(EntityNote::noteCallbacks);
    }

    @Override
    public void partialFlushEnd(int entities, int collections) {
      updateNotes(EntityNote::noteCallbacks);
    }

    private static void updateNotes(BiConsumer<EntityNote, Object[]> action) {
      for (WatchedSession each : watched()) {
        if (each.session.isOpen()) {
          guard(() -> each.updateNotes(action));
        }
      }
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
