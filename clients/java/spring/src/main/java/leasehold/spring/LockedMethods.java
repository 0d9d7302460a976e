package leasehold.spring;

import java.lang.reflect.Method;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;
import javax.sql.DataSource;
import leasehold.Client;
import leasehold.Fence;
import leasehold.Guard;
import leasehold.LeaseholdException;
import leasehold.UnavailableException;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.config.EmbeddedValueResolver;
import org.springframework.context.event.ContextClosedEvent;
import org.springframework.core.MethodClassKey;
import org.springframework.core.MethodIntrospector;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.core.env.Environment;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.util.ReflectionUtils;
import org.springframework.util.function.SingletonSupplier;

/** Finds and checks the {@link Locked} methods of all beans, so that a mistake fails the start. */
final class LockedMethods
    implements BeanPostProcessor, SmartInitializingSingleton, DisposableBean, Ordered {
  private static final Duration CLOSE_TIMEOUT = Duration.ofSeconds(5);

  final Checks checks;
  final FixedRates fixedRates;
  final Supplier<Client> client;
  final Supplier<LeaseholdProperties> properties;
  private final ConfigurableListableBeanFactory beans;
  private final Environment environment;
  private final Map<Class<?>, List<LockedMethod>> scanned = new ConcurrentHashMap<>();
  private final Set<Guard> runningJobs = ConcurrentHashMap.newKeySet();
  private final Map<MethodClassKey, LockedMethod> methods = new ConcurrentHashMap<>();
  private final Set<LockedMethod> prepared = ConcurrentHashMap.newKeySet();
  private volatile @Nullable Client owned;

  LockedMethods(ConfigurableListableBeanFactory beans, Environment environment) {
    this.beans = beans;
    this.environment = environment;
    checks = new Checks(environment);
    client = SingletonSupplier.of(() -> beans.getBean(Client.class));
    fixedRates = new FixedRates(checks, client);
    properties = SingletonSupplier.of(() -> beans.getBean(LeaseholdProperties.class));
  }

  @Override
  public int getOrder() {
    return LOWEST_PRECEDENCE;
  }

  @Override
  public Object postProcessBeforeInitialization(Object bean, String name) {
    Class<?> type = AopProxyUtils.ultimateTargetClass(bean);
    if (bean instanceof AbstractPlatformTransactionManager manager) {
      // A copy, because the manager's collection may be immutable.
      var listeners = new ArrayList<>(manager.getTransactionExecutionListeners());
      listeners.add(SpringTransactions.INSTANCE);
      manager.setTransactionExecutionListeners(listeners);
    }
    if (!scanned.containsKey(type)) {
      scanned.put(type, scan(type));
    }
    for (LockedMethod method : scanned.get(type)) {
      BeanDefinition definition =
          beans.containsBeanDefinition(name) ? beans.getMergedBeanDefinition(name) : null;
      checks.bean(method, bean, name, definition);
      if (!AopUtils.isAopProxy(bean)) {
        fixedRates.add(name, method);
      }
    }
    return bean;
  }

  static Set<Method> find(Class<?> type) {
    ReflectionUtils.MethodFilter isLocked =
        method -> AnnotatedElementUtils.hasAnnotation(method, Locked.class);
    return AnnotationUtils.isCandidateClass(type, Locked.class)
        ? MethodIntrospector.selectMethods(type, isLocked)
        : Set.of();
  }

  private List<LockedMethod> scan(Class<?> type) {
    List<LockedMethod> found = find(type).stream().map(method -> parse(method, type)).toList();
    checks.type(type, found);
    return found;
  }

  boolean joinsTransaction(LockedMethod method) {
    return method.annotation.joinTransaction() || properties.get().joinTransaction();
  }

  void stopAtClose(Guard job) {
    runningJobs.add(job);
    job.lost().whenComplete((loss, release) -> runningJobs.remove(job));
  }

  void onClose(ContextClosedEvent event) {
    if (event.getApplicationContext().getAutowireCapableBeanFactory() == beans) {
      runningJobs.forEach(Guard::markStopRequested);
    }
  }

  @Override
  public void afterSingletonsInstantiated() {
    checks.started(beans, methods.values());
    methods.values().forEach(this::prepare);
    fixedRates.start(beans);
    if (SpringTransactions.HAS_HIBERNATE) {
      EarlierEntities.listen(beans);
    }
  }

  /**
   * Makes this bean close the client when it is destroyed. As a post-processor, it is destroyed
   * after the application's beans, which may take locks while they stop.
   */
  Client closeLast(Client opened) {
    owned = opened;
    return opened;
  }

  /**
   * Closes the client, and waits up to 5 seconds for running locked calls, because not every
   * scheduler does. A thread that outlives the context keeps its locks.
   */
  @Override
  public void destroy() {
    Optional.ofNullable(owned).ifPresent(opened -> opened.closeWhenIdle(CLOSE_TIMEOUT));
  }

  LockedMethod of(MethodInvocation call) {
    LockedMethod method =
        parse(
            call.getMethod(),
            AopProxyUtils.ultimateTargetClass(Objects.requireNonNull(call.getThis())));
    prepare(method);
    return method;
  }

  private LockedMethod parse(Method method, Class<?> type) {
    var key = new MethodClassKey(method, type);
    if (!methods.containsKey(key)) {
      // Outside the map's lock, because an expression in a schedule can create other beans.
      try {
        methods.putIfAbsent(
            key,
            new LockedMethod(
                AopUtils.getMostSpecificMethod(method, type),
                type,
                environment::resolveRequiredPlaceholders,
                new EmbeddedValueResolver(beans)));
      } catch (IllegalArgumentException e) {
        throw new IllegalArgumentException(
            LockedMethod.describe(method) + ": " + e.getMessage(), e);
      }
    }
    return methods.get(key);
  }

  /**
   * Runs the checks and setup that need other beans, once for each method. For a lazy bean, that
   * happens before the method's first call.
   */
  private void prepare(LockedMethod method) {
    if (prepared.contains(method)) {
      return;
    }
    try {
      method.check(client.get());
    } catch (UnavailableException e) {
      throw e;
    } catch (IllegalArgumentException | LeaseholdException e) {
      throw new IllegalArgumentException(
          LockedMethod.describe(method.method) + ": " + e.getMessage(), e);
    }
    if (method.annotation.fenced()
        && properties.get().fence()
        && prepared.stream().noneMatch(other -> other.annotation.fenced())) {
      createFenceTable();
    }
    prepared.add(method);
  }

  /**
   * Creates the fence's table if there is one data source. With several, it is unknown which of
   * them need the table.
   */
  private void createFenceTable() {
    Optional<DataSource> source = DataSourceEngine.single(beans.getBeanProvider(DataSource.class));
    if (source.isEmpty()) {
      return;
    }
    try {
      Fence.jdbc(source.get()).table(properties.get().fenceTable()).createTable();
    } catch (SQLException | IllegalArgumentException e) {
      throw new IllegalStateException(
          "cannot create the fence's table: "
              + e.getMessage()
              + ". Add the output of `leasehold schema fence` to your migrations; in tests on H2,"
              + " set leasehold.fence=false",
          e);
    }
  }
}
