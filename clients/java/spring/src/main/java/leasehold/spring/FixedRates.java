package leasehold.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;
import leasehold.Client;
import leasehold.LeaseholdException;
import leasehold.UnavailableException;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.aop.framework.Advised;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.scheduling.support.ScheduledMethodRunnable;

/** Decides which calls of a method with {@code fixedRate} run once in each period. */
final class FixedRates {
  private static final Duration PERIOD_MIN = Duration.ofSeconds(1);
  private static final Duration PERIOD_MAX = Duration.ofDays(31);
  private static final String FROM_SCHEDULER = FixedRates.class.getName();

  private final Checks checks;
  private final Supplier<Client> client;

  /** The methods that are scheduled or are jobs. */
  private final Map<Work, LockedMethod> methods = new ConcurrentHashMap<>();

  private final Map<LockedMethod, Boolean> isPeriodic = new ConcurrentHashMap<>();

  FixedRates(Checks checks, Supplier<Client> client) {
    this.checks = checks;
    this.client = client;
  }

  private record Work(String bean, Method method) {}

  void add(String bean, LockedMethod method) {
    if (!method.scheduled.isEmpty() || method.isJob()) {
      methods.put(new Work(bean, method.method), method);
    }
  }

  /** Runs before the scheduler's first call. */
  void start(BeanFactory beans) {
    methods.forEach(
        (work, method) -> {
          if (method.wantsPeriod()) {
            findObstacle(method).ifPresent(obstacle -> warn(method, obstacle));
          }
          // @Async moves the call to another thread before the lock's advisor runs.
          if (method.wantsPeriod()
              && method.isAsync
              && beans.getBean(work.bean) instanceof Advised proxy
              && !proxy.isFrozen()) {
            proxy.addAdvice(0, (MethodInterceptor) call -> markCaller(call, method));
          }
        });
  }

  private static Object markCaller(MethodInvocation call, LockedMethod method) throws Throwable {
    if (call.getMethod().getName().equals(method.method.getName())
        && call instanceof ProxyMethodInvocation marked) {
      marked.setUserAttribute(FROM_SCHEDULER, isCalledByScheduler(call));
    }
    return call.proceed();
  }

  /** Whether this call is a job whose period is the method's rate. */
  boolean isJob(LockedMethod method, MethodInvocation call) {
    if (!method.wantsPeriod()) {
      return false;
    }
    boolean isScheduled =
        call instanceof ProxyMethodInvocation marked
                && marked.getUserAttribute(FROM_SCHEDULER) instanceof Boolean known
            ? known
            : isCalledByScheduler(call);
    if (isScheduled && !isPeriodic.containsKey(method)) {
      Optional<String> obstacle = findObstacle(method).or(() -> askEngine(method));
      obstacle.ifPresent(reason -> warn(method, reason));
      isPeriodic.put(method, obstacle.isEmpty());
    }
    return isScheduled && isPeriodic.get(method);
  }

  /**
   * Whether the scheduler has called the proxy directly, and not through another method that it
   * runs. The first frame of the proxy follows the advisors' frames.
   */
  private static boolean isCalledByScheduler(MethodInvocation call) {
    Class<?> proxy = ((ProxyMethodInvocation) call).getProxy().getClass();
    return StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE)
        .walk(
            frames ->
                frames
                    .map(StackWalker.StackFrame::getDeclaringClass)
                    .dropWhile(type -> type != proxy)
                    .dropWhile(type -> type == proxy || Proxy.isProxyClass(type))
                    .findFirst())
        .filter(ScheduledMethodRunnable.class::equals)
        .isPresent();
  }

  private Optional<String> findObstacle(LockedMethod method) {
    Duration rate = method.rate.orElse(Duration.ZERO);
    if (method.names.size() > 1) {
      return Optional.of("it has several names");
    }
    if (method.scheduled.size() > 1) {
      return Optional.of("it has several schedules");
    }
    if (rate.compareTo(PERIOD_MIN) < 0 || rate.compareTo(PERIOD_MAX) > 0) {
      return Optional.of("its period is not between 1 s and 31 days");
    }
    long users =
        methods.values().stream()
            .filter(
                other ->
                    other.names.stream().anyMatch(name -> name.text.equals(method.firstName())))
            .count();
    return users > 1 ? Optional.of("another scheduled method has its name") : Optional.empty();
  }

  private Optional<String> askEngine(LockedMethod method) {
    try {
      client.get().job(method.names.get(0).sample()).history();
      return Optional.empty();
    } catch (UnavailableException e) {
      throw e;
    } catch (LeaseholdException e) {
      if (e.kind() != LeaseholdException.Kind.UNSUPPORTED
          && e.kind() != LeaseholdException.Kind.DENIED) {
        throw e;
      }
      return Optional.of("its engine cannot store jobs (" + e.getMessage() + ")");
    }
  }

  private void warn(LockedMethod method, String obstacle) {
    checks.advise(
        method,
        "every instance runs it in each period, because "
            + obstacle
            + "; change that, or set atLeast = \"0s\" if only overlap matters");
  }
}
