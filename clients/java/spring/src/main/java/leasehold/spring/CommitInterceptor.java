package leasehold.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import leasehold.Action;
import leasehold.FencedTransaction;
import leasehold.Guard;
import leasehold.LostException;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.UncategorizedSQLException;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.support.SQLExceptionSubclassTranslator;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Runs inside the transaction of a {@link Locked} method. It fences the transaction, and keeps the
 * lock until the transaction ends.
 */
record CommitInterceptor(LockedMethods methods) implements MethodInterceptor {
  /** The most causes of an exception to examine, because a chain of causes can be circular. */
  private static final int CAUSES_MAX = 20;

  @Override
  public @Nullable Object invoke(MethodInvocation call) throws Throwable {
    LockedMethod method = methods.of(call);
    boolean isFenced = method.annotation.fenced() && methods.properties.get().fence();
    if (holdsUntilCommit(method, isFenced)) {
      // Registered first, so that the fence is closed before the release.
      var completion = new Completion();
      if (isFenced) {
        TransactionSynchronizationManager.registerSynchronization(completion);
      }
      // LockInterceptor already holds these locks, so this re-enters them without I/O.
      Guard guard =
          methods
              .client
              .get()
              .all(Guard.current().names())
              .untilCommit()
              .tryAcquire()
              .orElseThrow();
      if (isFenced) {
        TransactionStatus transaction = TransactionAspectSupport.currentTransactionStatus();
        try {
          completion.fence = Jdbc.enter(guard, methods.properties.get().fenceTable());
          if (transaction.isNewTransaction()) {
            Jdbc.run(completion.fence, FencedTransaction::markStart);
          }
          completion.transaction = transaction;
          return call.proceed();
        } catch (Exception e) {
          checkLoss(completion.fence == null ? guard::check : completion.fence::checkLease, e);
          throw e;
        }
      }
    } else if (isFenced) {
      throw new IllegalStateException(
          LockedMethod.describe(method.method)
              + ": there is no transaction to fence; add @Transactional, with a propagation that"
              + " starts one");
    }
    return call.proceed();
  }

  private boolean holdsUntilCommit(LockedMethod method, boolean isFenced) {
    SpringTransactions.State state = SpringTransactions.state().orElse(null);
    if (state == null || !state.isOpen) {
      return false;
    }
    if (method.annotation.endsWithBlock()) {
      return method.transaction != null
          && TransactionAspectSupport.currentTransactionStatus().isNewTransaction();
    }
    return !state.isTest || isFenced || methods.joinsTransaction(method);
  }

  /**
   * If the failure is a database error and the lock is lost, throws {@code LostException} instead,
   * because the cancellation or rollback that follows a loss may have caused the error.
   */
  private static void checkLoss(Runnable check, Exception failure) {
    Throwable cause =
        Stream.<Throwable>iterate(failure, Objects::nonNull, Throwable::getCause)
            .limit(CAUSES_MAX)
            .filter(SQLException.class::isInstance)
            .findFirst()
            .orElse(failure);
    boolean isFromDatabase =
        cause instanceof SQLException
            || cause instanceof DataAccessException
            || cause.getClass().getName().matches("(jakarta\\.persistence|org\\.hibernate)\\..*");
    try {
      if (isFromDatabase && !(failure instanceof LostException)) {
        check.run();
      }
    } catch (LostException loss) {
      loss.initCause(cause);
      throw loss;
    }
  }

  private static final class Completion implements SpringTransactions.Callback {
    private @Nullable FencedTransaction fence;
    private @Nullable TransactionStatus transaction;

    @Override
    public void beforeCommit(boolean readOnly) {
      if (fence == null || transaction == null) {
        throw new IllegalStateException(
            "the fence has not admitted this transaction; do not catch its exception");
      }
      fence.checkLease();
      try {
        transaction.flush();
      } catch (RuntimeException e) {
        checkLoss(fence::checkLease, e);
        throw e;
      }
      Jdbc.run(fence, FencedTransaction::prepareCommit);
    }

    /**
     * Closes the fence, which removes its token from the connection. That must wait until now,
     * because other listeners may write before the commit.
     */
    @Override
    public void afterCompletion(int status) {
      if (fence != null) {
        fence.close();
      }
    }
  }

  /**
   * The code that uses spring-jdbc. It is a separate class, because that dependency is optional.
   */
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

    static void run(FencedTransaction fence, Action<FencedTransaction, SQLException> step) {
      try {
        step.accept(fence);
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
