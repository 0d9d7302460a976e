package leasehold.spring;

import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.concurrent.atomic.AtomicBoolean;
import leasehold.BusyException;
import leasehold.Guard;
import leasehold.Lockable;
import leasehold.LostException;
import leasehold.Work;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.TransactionSystemException;
import org.springframework.util.ReflectionUtils;

/** Takes the lock of a {@link Locked} method, outside the method's transaction. */
record LockInterceptor(LockedMethods methods) implements MethodInterceptor {
  @Override
  public @Nullable Object invoke(MethodInvocation call) throws Throwable {
    LockedMethod method = methods.of(call);
    Lockable<?> lock = method.lock(methods.client.get(), call.getArguments());
    methods.checks.arguments(method, call.getArguments());
    // If the method will suspend the caller's transaction, hide that transaction, so that the
    // lock is not kept for it.
    var suspended =
        SpringTransactions.state().filter(state -> state.isOpen && method.suspendsTransaction());
    try {
      suspended.ifPresent(state -> state.isOpen = false);
      if (!lock.isHeldByCurrentThread()) {
        checkCaller(method);
      }
      return proceed(call, method, lock);
    } finally {
      suspended.ifPresent(state -> state.isOpen = true);
    }
  }

  private @Nullable Object proceed(MethodInvocation call, LockedMethod method, Lockable<?> lock)
      throws Throwable {
    // Tells this lock's exceptions from those of a lock within the method.
    var hasStarted = new AtomicBoolean();
    boolean isJob = method.isJob() || methods.fixedRates.isJob(method, call);
    Work<Guard, @Nullable Object, Throwable> work =
        guard -> {
          hasStarted.set(true);
          if (isJob) {
            methods.stopAtClose(guard);
          }
          Runnable leave =
              SpringTransactions.HAS_HIBERNATE
                  ? EarlierEntities.enterMethod(call.getArguments())
                  : () -> {};
          try {
            Object result = call.proceed();
            methods.checks.returned(method, result);
            return result;
          } catch (Exception e) {
            methods.checks.failed(method, e);
            // After a loss, the fence cancels the running statement, which can be Spring's
            // rollback. Report the loss rather than that failure.
            if (e instanceof TransactionSystemException rollback
                && rollback.getApplicationException() instanceof LostException loss) {
              loss.addSuppressed(e);
              throw loss;
            }
            throw e;
          } finally {
            leave.run();
          }
        };
    try {
      Object result =
          isJob
              ? method
                  .job(methods.client.get(), call.getArguments())
                  .call(method.timeout, work)
                  .value()
              : method.waitsForever() ? lock.call(work) : lock.call(method.timeout, work);
      if (hasStarted.get()) {
        return result;
      }
    } catch (BusyException e) {
      if (hasStarted.get() || !method.skips) {
        throw e;
      }
    } catch (InterruptedException e) {
      if (hasStarted.get()
          || ReflectionUtils.declaresException(call.getMethod(), InterruptedException.class)) {
        throw e;
      }
      Thread.currentThread().interrupt();
      throw new CancellationException("interrupted while waiting for " + lock).initCause(e);
    }
    return method.method.getReturnType() == Optional.class ? Optional.empty() : null;
  }

  private void checkCaller(LockedMethod method) {
    SpringTransactions.State caller = SpringTransactions.state().orElse(null);
    if (caller == null) {
      if (SpringTransactions.HAS_HIBERNATE
          && method.annotation.fenced()
          && OpenEntityManager.hasEntities()) {
        throw new IllegalStateException(
            LockedMethod.describe(method.method)
                + ": a fence must precede the first read, but the open EntityManager has entities"
                + " from before the lock; set spring.jpa.open-in-view=false, take the lock before"
                + " the first read, or clear it first");
      }
    } else if (!caller.isTest
        && !method.suspendsTransaction()
        && !method.annotation.endsWithBlock()
        && !methods.joinsTransaction(method)) {
      throw new IllegalStateException(
          LockedMethod.describe(method.method)
              + ": the caller's transaction began before the lock, so its reads may be out of date;"
              + " take the lock outside that transaction, set joinTransaction = true if it has read"
              + " nothing yet, or set endsWithBlock = true if the lock does not protect its data");
    }
  }
}
