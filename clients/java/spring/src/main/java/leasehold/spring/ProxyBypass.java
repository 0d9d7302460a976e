package leasehold.spring;

import java.io.IOException;
import java.io.InputStream;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.support.AopUtils;
import org.springframework.asm.ClassReader;
import org.springframework.asm.ClassVisitor;
import org.springframework.asm.Handle;
import org.springframework.asm.MethodVisitor;
import org.springframework.asm.Opcodes;
import org.springframework.asm.SpringAsmInfo;
import org.springframework.asm.Type;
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

  /**
   * Searches the class file for calls of locked methods on {@code this}. It only warns, because the
   * caller may have the lock already.
   */
  static void warnOfCallsOnThis(Checks checks, Class<?> type, List<LockedMethod> methods) {
    Map<String, LockedMethod> locked = new HashMap<>();
    methods.forEach(
        each -> locked.put(each.method.getName() + Type.getMethodDescriptor(each.method), each));
    String self = Type.getInternalName(type);
    try (InputStream file = type.getResourceAsStream("/" + self + ".class")) {
      new ClassReader(file)
          .accept(
              new ClassVisitor(SpringAsmInfo.ASM_VERSION) {
                @Override
                public @Nullable MethodVisitor visitMethod(
                    int access, String name, String descriptor, String signature, String[] thrown) {
                  boolean mayUseThis =
                      (access & (Opcodes.ACC_STATIC | Opcodes.ACC_BRIDGE)) == 0
                          && !descriptor.contains(self + ";")
                          && !descriptor.contains("Lleasehold/Guard;");
                  return mayUseThis
                      ? new Caller(
                          checks,
                          self,
                          name,
                          (access & Opcodes.ACC_PRIVATE) != 0
                              ? methods
                              : Stream.ofNullable(locked.get(name + descriptor)).toList(),
                          locked)
                      : null;
                }
              },
              ClassReader.SKIP_DEBUG);
    } catch (IOException | IllegalArgumentException expected) {
      // A generated class has no file.
    }
  }

  /**
   * Scans one method's bytecode for calls of locked methods. It assumes that a call is on {@code
   * this} unless the method has obtained another reference of its own class.
   */
  private static final class Caller extends MethodVisitor {
    private final Checks checks;
    private final String self;
    private final String name;

    /**
     * The locked methods whose locks may be held while the scanned method runs: that method itself
     * if it is locked, or all of the class's if it is private.
     */
    private final List<LockedMethod> holders;

    private final Map<String, LockedMethod> locked;
    private boolean mayHaveProxy;
    private boolean hasUsedClient;

    Caller(
        Checks checks,
        String self,
        String name,
        List<LockedMethod> holders,
        Map<String, LockedMethod> locked) {
      super(SpringAsmInfo.ASM_VERSION);
      this.self = self;
      this.name = name;
      this.locked = locked;
      this.holders = holders;
      this.checks = checks;
    }

    @Override
    public void visitFieldInsn(int opcode, String owner, String field, String descriptor) {
      mayHaveProxy |= descriptor.endsWith(self + ";");
    }

    @Override
    public void visitTypeInsn(int opcode, String type) {
      mayHaveProxy |= type.equals(self);
    }

    @Override
    public void visitMethodInsn(
        int opcode, String owner, String method, String descriptor, boolean isInterface) {
      hasUsedClient |= owner.matches("leasehold/\\w+") && !owner.endsWith("Guard");
      LockedMethod callee = owner.equals(self) ? locked.get(method + descriptor) : null;
      if (callee != null && !mayHaveProxy && !hasUsedClient && !mayHold(callee)) {
        checks.warn(
            callee, name + "() calls it on `this`, which takes no lock; call it from another bean");
      }
      mayHaveProxy |= descriptor.endsWith(self + ";");
    }

    private boolean mayHold(LockedMethod callee) {
      return holders.stream()
          .filter(holder -> holder != callee || name.equals(callee.method.getName()))
          .anyMatch(
              holder ->
                  List.of(holder.annotation.name()).containsAll(List.of(callee.annotation.name())));
    }

    @Override
    public void visitInvokeDynamicInsn(
        String method, String descriptor, Handle bootstrap, Object... arguments) {
      if (arguments.length > 1 && arguments[1] instanceof Handle target) {
        visitMethodInsn(0, target.getOwner(), target.getName(), target.getDesc(), false);
      }
    }
  }
}
