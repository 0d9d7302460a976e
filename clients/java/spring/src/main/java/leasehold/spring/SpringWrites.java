package leasehold.spring;

import java.sql.Connection;
import java.util.List;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import leasehold.ServerWrites;
import leasehold.Transaction;
import org.springframework.jdbc.datasource.ConnectionProxy;
import org.springframework.jdbc.datasource.JdbcTransactionObjectSupport;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;

/**
 * What a Spring transaction has written, if it is one of JDBC or Hibernate. Other resources, such
 * as a JMS session, take part through callbacks, and so leave a doubt.
 */
record SpringWrites(TransactionExecution execution, SpringTransactions.State state)
    implements Transaction.Writes {
  @Override
  public boolean areNone() {
    return isCertain(() -> callbacks().isEmpty() && hasNoChanges() && isServerUnwritten());
  }

  @Override
  public BooleanSupplier watch() {
    try {
      List<TransactionSynchronization> earlier = callbacks();
      if (earlier.stream().allMatch(SpringWrites::isEvent)) {
        List<BooleanSupplier> sessions = sessions().stream().map(PendingChanges::watch).toList();
        BooleanSupplier server =
            isUnfetched() ? this::isServerUnwritten : new ServerWrites(connection()).watch();
        return () ->
            isCertain(
                () ->
                    callbacks().size() == earlier.size()
                        && sessions.stream().allMatch(BooleanSupplier::getAsBoolean)
                        && server.getAsBoolean());
      }
    } catch (RuntimeException | LinkageError expected) {
      // The transaction is of another kind, or this version of a library cannot be asked.
    }
    return () -> false;
  }

  private static boolean isCertain(Supplier<Boolean> question) {
    try {
      return question.get();
    } catch (RuntimeException | LinkageError e) {
      return false;
    }
  }

  /** The callbacks that are not the starter's own. Each may have work for the commit. */
  private List<TransactionSynchronization> callbacks() {
    return state.callbacks().stream()
        .filter(callback -> !(callback instanceof SpringTransactions.Callback))
        .toList();
  }

  /** Whether it delivers one event that has been published, so that later work adds nothing. */
  private static boolean isEvent(TransactionSynchronization callback) {
    return callback.getClass().getPackageName().equals("org.springframework.transaction.event");
  }

  private boolean hasNoChanges() {
    return sessions().stream().allMatch(PendingChanges::areNone);
  }

  private List<PendingChanges> sessions() {
    return state.holders().stream()
        .filter(holder -> holder.getClass().getName().startsWith("org.springframework.orm."))
        .map(holder -> PendingChanges.of(holder))
        .toList();
  }

  private boolean isServerUnwritten() {
    return isUnfetched() || new ServerWrites(connection()).areNone();
  }

  /** A question would make a lazy proxy fetch its connection, before the work can route it. */
  private boolean isUnfetched() {
    return connection() instanceof ConnectionProxy proxy
        && proxy.toString().startsWith("Lazy Connection proxy");
  }

  /** Throws for a transaction of another kind, such as JTA. */
  private Connection connection() {
    Object transaction = ((DefaultTransactionStatus) execution).getTransaction();
    return ((JdbcTransactionObjectSupport) transaction).getConnectionHolder().getConnection();
  }
}
