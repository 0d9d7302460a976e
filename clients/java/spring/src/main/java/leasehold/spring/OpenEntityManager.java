package leasehold.spring;

import java.lang.System.Logger.Level;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.hibernate.Session;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Under open-in-view, a locked method gets the entities that its request loaded before the lock,
 * and a fence cannot notice that.
 */
final class OpenEntityManager {
  private static final Set<String> WARNED = ConcurrentHashMap.newKeySet();

  private OpenEntityManager() {}

  /** A method that is not transactional may not use JPA at all, so it gets only a warning. */
  static void check(LockedMethod method) {
    for (Object resource : TransactionSynchronizationManager.getResourceMap().values()) {
      if (resource instanceof EntityManagerHolder holder
          && holder.getEntityManager().getDelegate() instanceof Session session
          && !session.getTransaction().isActive()
          && session.getStatistics().getEntityCount() > 0) {
        String message =
            LockedMethod.describe(method.method)
                + ": the open EntityManager has entities from before the lock, which may be out of"
                + " date; set spring.jpa.open-in-view=false, or clear it first";
        if (method.transaction != null) {
          throw new IllegalStateException(message);
        }
        if (WARNED.add(message)) {
          System.getLogger("leasehold").log(Level.WARNING, message);
        }
      }
    }
  }
}
