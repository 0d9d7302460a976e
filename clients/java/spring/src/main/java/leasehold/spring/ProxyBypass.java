package leasehold.spring;

import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.Aware;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.AbstractBeanDefinition;
import org.springframework.core.annotation.MergedAnnotations;
import org.springframework.util.ClassUtils;
import org.springframework.util.ObjectUtils;

/** The {@link Checks} for calls that reach a {@link Locked} method without its proxy. */
final class ProxyBypass {
  private static final Pattern CALLBACK_ANNOTATIONS =
      Pattern.compile(
          "(jakarta|javax|org\\.springframework)\\..*\\.(PostConstruct|PreDestroy|Autowired|Value|Inject|Resource)");

  private ProxyBypass() {}

  /** Refuses a method that the container calls while it creates or destroys the bean. */
  static void checkCallback(
      Checks checks, LockedMethod locked, Class<?> type, @Nullable BeanDefinition bean) {
    Method method = locked.method;
    String name = method.getName();
    boolean isAnnotated =
        MergedAnnotations.from(method, MergedAnnotations.SearchStrategy.SUPERCLASS).stream()
            .anyMatch(each -> CALLBACK_ANNOTATIONS.matcher(each.getType().getName()).matches());
    Class<?> declarer = ClassUtils.getInterfaceMethodIfPossible(method, type).getDeclaringClass();
    boolean isInherited =
        declarer == InitializingBean.class
            || declarer == DisposableBean.class
            || declarer.isInterface() && Aware.class.isAssignableFrom(declarer);
    boolean isNamed =
        method.getParameterCount() == 0
            && bean instanceof AbstractBeanDefinition definition
            && (ObjectUtils.containsElement(definition.getInitMethodNames(), name)
                || ObjectUtils.containsElement(definition.getDestroyMethodNames(), name));
    if (isAnnotated || isInherited || isNamed) {
      throw new Checks.Refusal(
          locked,
          "Spring calls this callback without the proxy, so it would take no lock; use the"
              + " Client bean in it, or @EventListener(ApplicationReadyEvent.class)");
    }
    boolean isInferred =
        bean != null && AbstractBeanDefinition.INFER_METHOD.equals(bean.getDestroyMethodName());
    if (method.getParameterCount() == 0
        && (isInferred
            ? name.matches("close|shutdown")
            : name.equals("close") && AutoCloseable.class.isAssignableFrom(type))) {
      checks.warn(
          locked, "Spring also calls it at shutdown, without the lock; use the Client bean in it");
    }
  }

  /**
   * Refuses {@link Locked} on a post-processor, or on a dependency of one, that has no proxy.
   * Spring can create such beans before it is able to create proxies.
   */
  static void checkEarlyBeans(ConfigurableListableBeanFactory beans) {
    List<String> names = new ArrayList<>();
    for (Class<?> type : List.of(BeanPostProcessor.class, BeanFactoryPostProcessor.class)) {
      names.addAll(List.of(beans.getBeanNamesForType(type, false, false)));
    }
    for (int i = 0; i < names.size(); i++) {
      Object bean = beans.getSingleton(names.get(i));
      if (bean != null
          && !AopUtils.isAopProxy(bean)
          && !LockedMethods.find(bean.getClass()).isEmpty()) {
        throw new Checks.Refusal(
            "@Locked on the bean `"
                + names.get(i)
                + "` would take no lock, because a post-processor needs that bean before proxies"
                + " exist; inject it there with @Lazy");
      }
      names.addAll(
          Stream.of(beans.getDependenciesForBean(names.get(i)))
              .filter(name -> !names.contains(name))
              .toList());
    }
  }
}
