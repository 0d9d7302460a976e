package leasehold.spring;

import java.lang.System.Logger.Level;
import java.util.Collection;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.function.Function;
import java.util.regex.Pattern;
import java.util.stream.BaseStream;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.core.KotlinDetector;
import org.springframework.core.ReactiveAdapterRegistry;
import org.springframework.core.ResolvableType;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.env.Environment;
import org.springframework.util.ClassUtils;

/**
 * The starter's checks for code that {@link Locked} does not protect. A check that is certain of a
 * problem throws. A heuristic one logs a warning, and some of those throw under {@code
 * LEASEHOLD_CHECKS=strict}.
 */
final class Checks {
  private static final String CALLS_ON_THIS = "calls on this";
  private static final Pattern DEFERRED_TYPES =
      Pattern.compile(
          "org\\.springframework\\.web\\..*\\.(DeferredResult|WebAsyncTask|\\w+Emitter|StreamingResponseBody)"
              + "|org\\.reactivestreams\\.Publisher|io\\.(reactivex|smallrye\\.mutiny)\\..*"
              + "|kotlin\\.sequences\\..*|kotlinx\\.coroutines\\.(flow\\..*|Job|Deferred)");

  private final String mode;
  private final Set<String> warned = ConcurrentHashMap.newKeySet();
  private final Set<String> broken = ConcurrentHashMap.newKeySet();
  private final Map<String, LockedMethod> jobs = new ConcurrentHashMap<>();
  private final CallsOnThis callsOnThis = new CallsOnThis();
  private volatile boolean hasStarted;

  /**
   * Reads the mode without validating it, because {@code leasehold.Checks} warns of an unknown one.
   */
  Checks(Environment environment) {
    mode = environment.getProperty("LEASEHOLD_CHECKS", "").strip().toLowerCase(Locale.ROOT);
  }

  void properties(Environment environment) {
    atStart("unknown properties", () -> UnknownProperties.check(environment));
  }

  void type(Class<?> type, List<LockedMethod> methods) {
    atStart(
        "declarations",
        () -> {
          if (AnnotatedElementUtils.hasAnnotation(type, Locked.class)) {
            throw new Refusal(
                "@Locked on the class "
                    + type.getName()
                    + " would take no lock; put the annotation that includes it on each method");
          }
          methods.forEach(method -> declaration(method, type));
        });
    if (!methods.isEmpty()) {
      atStart(CALLS_ON_THIS, () -> callsOnThis.scan(ClassUtils.getUserClass(type), methods));
      if (hasStarted) {
        atStart(CALLS_ON_THIS, () -> callsOnThis.report(this));
      }
    }
  }

  private void declaration(LockedMethod method, Class<?> type) {
    Class<?> result = method.method.getReturnType();
    boolean isStage = CompletionStage.class.isAssignableFrom(result);
    if (isReactive(result) || KotlinDetector.isSuspendingFunction(method.method)) {
      throw new Refusal(method, deferred(result, "would"));
    }
    if (hasDeferred(ResolvableType.forMethodReturnType(method.method, type))
        || !method.isAsync && !isStage && Future.class.isAssignableFrom(result)) {
      suspectResult(method, result);
    }
    method.names.forEach(
        name -> name.fields.forEach(field -> collection(method, name, field, field.type())));
    if (method.annotation.fenced() && !method.isAsync && isStage) {
      warn(
          method,
          "its transaction commits when it returns, so the returned stage is not fenced; write"
              + " before returning, or use @Async");
    }
  }

  void bean(LockedMethod method, Object bean, String name, @Nullable BeanDefinition definition) {
    atStart(
        "callbacks",
        () ->
            ProxyBypass.checkCallback(
                this, method, AopProxyUtils.ultimateTargetClass(bean), definition));
    if (method.isJob() && !AopUtils.isAopProxy(bean)) {
      atStart("shared jobs", () -> job(method, name + "." + method.method.getName()));
    }
  }

  private void job(LockedMethod method, String work) {
    jobs.forEach(
        (otherWork, other) -> {
          if (!otherWork.equals(work)
              && other.firstName().equals(method.firstName())
              && (method.schedule.isEmpty()
                  || other.schedule.isEmpty()
                  || method.schedule.sharesTimeWith(other.schedule))) {
            String problem =
                otherWork
                    + " and "
                    + work
                    + " both declare the job `"
                    + method.firstName()
                    + "` for the same time, so a run of one would skip the other; give each its own"
                    + " name";
            if (method.names.get(0).fields.isEmpty()) {
              throw new Refusal(method, problem);
            }
            suspect(method, problem);
          }
        });
    jobs.put(work, method);
  }

  void started(ConfigurableListableBeanFactory beans, Collection<LockedMethod> methods) {
    hasStarted = true;
    atStart(CALLS_ON_THIS, () -> callsOnThis.report(this));
    run("early beans", () -> ProxyBypass.checkEarlyBeans(beans), IllegalStateException::new);
    atStart(
        "shared locks",
        () -> methods.forEach(method -> methods.forEach(other -> skippedBy(method, other))));
  }

  /**
   * Warns if a scheduled method that is not a job shares its lock with another method. Only a job
   * records its runs, so this method is skipped even when the lock is held for the other method's
   * work.
   */
  private void skippedBy(LockedMethod method, LockedMethod other) {
    if (!method.scheduled.isEmpty()
        && !method.isJob()
        && !method.annotation.skipIfBusy()
        && method.timeout.isZero()
        && !method.method.equals(other.method)
        && other.names.stream().anyMatch(name -> name.text.equals(method.firstName()))) {
      warn(
          method,
          "it is skipped whenever "
              + ClassUtils.getQualifiedMethodName(other.method)
              + " has their lock; give it a timeout or its own name, or set skipIfBusy");
    }
  }

  /**
   * Checks a call's arguments for collections in lock names that the declared types did not reveal.
   */
  void arguments(LockedMethod method, @Nullable Object[] arguments) {
    run(
        "collections in names",
        () -> {
          for (NameTemplate name : method.names) {
            for (NameTemplate.Field field : name.fields) {
              Object value = field.read().apply(arguments);
              value = value instanceof Optional<?> optional ? optional.orElse(null) : value;
              if (value instanceof Collection || value instanceof Map) {
                collection(method, name, field, value.getClass());
              }
            }
          }
        },
        IllegalArgumentException::new);
  }

  private void collection(
      LockedMethod method, NameTemplate name, NameTemplate.Field field, Class<?> type) {
    if (type.isArray()
        || Collection.class.isAssignableFrom(type)
        || Map.class.isAssignableFrom(type)) {
      throw new Refusal(
          method,
          "the name `"
              + name.text
              + "` has a collection in {"
              + field.path()
              + "}, which locks none of its items; lock each with Client.all(names), or pass its"
              + " text if it is one key");
    }
  }

  /**
   * Checks a call's result for work that may run after the release, which the declared type did not
   * reveal.
   */
  void returned(LockedMethod method, @Nullable Object result) {
    atCall(
        "deferred results",
        () -> {
          if (result != null
              && (isDeferred(result.getClass())
                  || result instanceof Future<?> future
                      && !(result instanceof CompletionStage)
                      && !future.isDone())) {
            suspectResult(method, result.getClass());
          }
        });
  }

  /**
   * Reports a result whose work may run after the release. Except in strict mode, it leaves
   * streams, futures and publishers to {@code leasehold.Checks}, which warns only of those that
   * have work left.
   */
  private void suspectResult(LockedMethod method, Class<?> type) {
    if (mode.equals("strict")
        || !(BaseStream.class.isAssignableFrom(type)
            || Future.class.isAssignableFrom(type)
            || isReactive(type))) {
      suspect(method, deferred(type, "may"));
    }
  }

  /**
   * Logs the failure of a method whose retry would be skipped during the minimum hold. Such a retry
   * returns normally, which would hide the exception.
   */
  void failed(LockedMethod method, Exception failure) {
    if (method.skips
        && method.atLeast.filter(time -> time.compareTo(method.timeout) > 0).isPresent()) {
      String message =
          LockedMethod.describe(method.method)
              + " has failed, and a retry is skipped until atLeast has passed; remove atLeast, or"
              + " set a longer timeout";
      atCall("skipped retries", () -> Log.LOGGER.log(Level.WARNING, message, failure));
    }
  }

  /** Also looks inside a wrapper, as in {@code ResponseEntity<StreamingResponseBody>}. */
  private static boolean hasDeferred(ResolvableType type) {
    return isDeferred(type.toClass())
        || type.toClass()
                .getName()
                .matches(
                    "java\\.util\\.(Optional|concurrent\\..*)|org\\.springframework\\.http\\..*")
            && hasDeferred(type.getGeneric(0));
  }

  private static boolean isDeferred(Class<?> type) {
    return isReactive(type)
        || BaseStream.class.isAssignableFrom(type)
        || Callable.class.isAssignableFrom(type)
        || DEFERRED_TYPES.matcher(type.getName()).matches();
  }

  private static boolean isReactive(Class<?> type) {
    return !CompletionStage.class.isAssignableFrom(type)
        && (Flow.Publisher.class.isAssignableFrom(type)
            || ReactiveAdapterRegistry.getSharedInstance().getAdapter(type) != null);
  }

  private static String deferred(Class<?> type, String verb) {
    return "the work behind its %s %s run after the release; return a plain value or a CompletableFuture"
        .formatted(type.getSimpleName(), verb);
  }

  private void suspect(LockedMethod method, String problem) {
    if (mode.equals("strict")) {
      throw new Refusal(method, problem);
    }
    warn(method, problem);
  }

  /** Warns from outside a check. */
  void advise(LockedMethod method, String problem) {
    atCall("advice", () -> warn(method, problem));
  }

  void warn(LockedMethod method, String problem) {
    String message = LockedMethod.describe(method.method) + ": " + problem;
    if (warned.add(message)) {
      Log.warn(message);
    }
  }

  private void atStart(String check, Runnable body) {
    run(check, body, IllegalArgumentException::new);
  }

  private void atCall(String check, Runnable body) {
    run(check, body, IllegalStateException::new);
  }

  private void run(String check, Runnable body, Function<String, RuntimeException> refusal) {
    try {
      if (!mode.equals("off") && !broken.contains(check)) {
        body.run();
      }
    } catch (Refusal e) {
      throw refusal.apply(e.getMessage());
    } catch (RuntimeException | LinkageError e) {
      if (broken.add(check)) {
        Log.warn("the check for " + check + " has failed and is now off; locks still work: " + e);
      }
    }
  }

  /**
   * Thrown by a check that rejects the application's code. Any other exception means that the check
   * itself has failed.
   */
  static final class Refusal extends RuntimeException {
    private static final long serialVersionUID = 1;

    Refusal(String message) {
      super(message);
    }

    Refusal(LockedMethod method, String problem) {
      this(LockedMethod.describe(method.method) + ": " + problem);
    }
  }
}
