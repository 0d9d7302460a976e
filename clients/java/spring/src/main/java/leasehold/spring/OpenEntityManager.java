package leasehold.spring;

import java.sql.Connection;
import java.util.ArrayList;
import java.util.List;
import org.hibernate.FlushMode;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.resource.jdbc.spi.LogicalConnectionImplementor;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The Hibernate sessions that Spring has bound to this thread. With {@code
 * spring.jpa.open-in-view}, one of them lasts for a whole request.
 */
final class OpenEntityManager {
  private OpenEntityManager() {}

  /** Whether a transaction that begins now would get earlier entities. */
  static boolean hasEntities() {
    return sessions().stream().anyMatch(session -> !session.getTransaction().isActive());
  }

  /** Whether there are entities, and the commit would flush them. */
  static boolean flushesAtCommit() {
    List<SessionImplementor> sessions = sessions();
    return !sessions.isEmpty()
        && sessions.stream().allMatch(each -> each.getHibernateFlushMode() != FlushMode.MANUAL);
  }

  /** This thread's sessions that have entities. */
  static List<SessionImplementor> sessions() {
    return withEntities().stream().map(OpenEntityManager::session).toList();
  }

  static List<EntityManagerHolder> withEntities() {
    List<EntityManagerHolder> holders = holders();
    holders.removeIf(holder -> session(holder).getStatistics().getEntityCount() == 0);
    return holders;
  }

  /** The connections that sessions in a transaction have already taken. */
  static List<Connection> connections() {
    return holders().stream()
        .map(OpenEntityManager::session)
        .filter(SessionImplementor::isTransactionInProgress)
        .map(session -> session.getJdbcCoordinator().getLogicalConnection())
        .filter(LogicalConnectionImplementor::isPhysicallyConnected)
        .map(LogicalConnectionImplementor::getPhysicalConnection)
        .toList();
  }

  static SessionImplementor session(EntityManagerHolder holder) {
    return (SessionImplementor) holder.getEntityManager().getDelegate();
  }

  private static List<EntityManagerHolder> holders() {
    List<EntityManagerHolder> holders = new ArrayList<>();
    for (Object resource : TransactionSynchronizationManager.getResourceMap().values()) {
      if (resource instanceof EntityManagerHolder holder
          && holder.getEntityManager().isOpen()
          && holder.getEntityManager().getDelegate() instanceof SessionImplementor) {
        holders.add(holder);
      }
    }
    return holders;
  }
}
