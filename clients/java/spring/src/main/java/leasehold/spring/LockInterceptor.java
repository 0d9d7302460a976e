package leasehold.spring;

import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;
import leasehold.BusyException;
import leasehold.Client;
import leasehold.Guard;
import leasehold.Lockable;
import leasehold.Work;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Takes the lock of a {@link Locked} method, outside the method's transaction. */
record LockInterceptor(LockedMethods methods) implements MethodInterceptor {
  private static final boolean HAS_HIBERNATE =
      Stream.of("org.hibernate.Session", "org.springframework.orm.jpa.EntityManagerHolder")
          .allMatch(name -> ClassUtils.isPresent(name, Locked.class.getClassLoader()));

  @Override
  public @Nullable Object invoke(MethodInvocation call) throws Throwable {
    LockedMethod method = methods.of(call);
    Client client = methods.client.get();
    Lockable<?> lock = method.lock(client, call.getArguments());
    if (!lock.isHeldByCurrentThread()) {
      checkCaller(method);
    }
    // Tells this lock's exceptions from those of a lock within the method.
    var hasStarted = new AtomicBoolean();
    Work<Guard, @Nullable Object, Throwable> work =
        guard -> {
          hasStarted.set(true);
          Object result = call.proceed();
          method.checkResult(result);
          return result;
        };
    try {
      Object result =
          method.isJob()
              ? method.job(client).call(method.timeout, work).value()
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
    if (!CommitInterceptor.isInTransaction()) {
      if (HAS_HIBERNATE) {
        OpenEntityManager.check(method);
      }
    } else if (!method.suspendsTransaction()
        && !method.annotation.joinTransaction()
        && !methods.properties.get().joinTransaction()) {
      throw new IllegalStateException(
          LockedMethod.describe(method.method)
              + ": the caller's transaction would commit after the release; take the lock outside"
              + " that transaction, or set joinTransaction = true to hold it until then (for"
              + " transactional tests, leasehold.join-transaction=true)");
    }
  }
}
