package leasehold.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import leasehold.FencedTransaction;
import leasehold.Guard;
import leasehold.LostException;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.jdbc.UncategorizedSQLException;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.support.SQLExceptionSubclassTranslator;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Runs inside the transaction of a {@link Locked} method. It fences the transaction, and keeps the
 * lock until the transaction ends.
 */
record CommitInterceptor(LockedMethods methods) implements MethodInterceptor {
  static boolean isInTransaction() {
    return TransactionSynchronizationManager.isActualTransactionActive()
        && TransactionSynchronizationManager.isSynchronizationActive();
  }

  @Override
  public @Nullable Object invoke(MethodInvocation call) throws Throwable {
    LockedMethod method = methods.of(call);
    boolean isFenced = method.annotation.fenced() && methods.properties.get().fence();
    if (isInTransaction()) {
      // A re-entry, so it does no I/O.
      Guard guard =
          methods.client.get().all(Guard.current().names()).reentrant().tryAcquire().orElseThrow();
      var completion = new Completion(guard);
      TransactionSynchronizationManager.registerSynchronization(completion);
      if (isFenced) {
        completion.fence = Jdbc.enter(guard, methods.properties.get().fenceTable());
        completion.transaction = TransactionAspectSupport.currentTransactionStatus();
      }
      completion.isAdmitted = true;
    } else if (isFenced) {
      throw new IllegalStateException(
          LockedMethod.describe(method.method)
              + ": there is no transaction to fence; add @Transactional, with a propagation that"
              + " starts one");
    }
    return call.proceed();
  }

  private static final class Completion implements TransactionSynchronization {
    private final Guard guard;
    private @Nullable FencedTransaction fence;
    private @Nullable TransactionStatus transaction;
    private boolean isAdmitted;

    Completion(Guard guard) {
      this.guard = guard;
    }

    @Override
    public void beforeCommit(boolean readOnly) {
      guard.check();
      if (!isAdmitted) {
        throw new IllegalStateException(
            "the fence has not admitted this transaction; do not catch its exception");
      }
      if (fence != null && transaction != null) {
        transaction.flush();
        Jdbc.prepareCommit(fence);
      }
    }

    /** The token is withdrawn only now, because other listeners may write before the commit. */
    @Override
    public void afterCompletion(int status) {
      try (guard;
          FencedTransaction entered = fence) {
        if (entered != null && status == STATUS_COMMITTED) {
          entered.committed();
        }
      } catch (LostException expected) {
        // It has been logged, and the method's own guard throws it.
      }
    }
  }

  /** A class of its own, because spring-jdbc is optional. */
  private static final class Jdbc {
    static FencedTransaction enter(Guard guard, String table) {
      try {
        List<Connection> connections = new ArrayList<>();
        for (Object resource :
            List.copyOf(TransactionSynchronizationManager.getResourceMap().values())) {
          if (resource instanceof ConnectionHolder holder
              && holder.getConnectionHandle() != null
              && !holder.getConnection().getAutoCommit()) {
            connections.add(holder.getConnection());
          }
        }
        if (connections.size() != 1) {
          throw new IllegalStateException(
              "a fence needs one JDBC or JPA transaction, and this thread has "
                  + connections.size()
                  + "; enter a FencedTransaction on the right connection instead");
        }
        return FencedTransaction.enter(guard, connections.get(0), table);
      } catch (SQLException e) {
        throw translate(e);
      }
    }

    static void prepareCommit(FencedTransaction fence) {
      try {
        fence.prepareCommit();
      } catch (SQLException e) {
        throw translate(e);
      }
    }

    private static RuntimeException translate(SQLException e) {
      RuntimeException known =
          new SQLExceptionSubclassTranslator().translate(e.getMessage(), null, e);
      return known != null ? known : new UncategorizedSQLException("fence", null, e);
    }
  }
}
