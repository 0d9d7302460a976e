package leasehold.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.regex.Pattern;
import java.util.stream.BaseStream;
import leasehold.Client;
import leasehold.Job;
import leasehold.Lockable;
import leasehold.Options;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.convert.DurationStyle;
import org.springframework.core.KotlinDetector;
import org.springframework.core.ReactiveAdapterRegistry;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.scheduling.annotation.Schedules;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.util.ClassUtils;
import org.springframework.util.StringValueResolver;

/** A method with a valid {@link Locked} annotation. */
final class LockedMethod {
  private static final Pattern DEFERRED_WEB_TYPES =
      Pattern.compile(
          "org\\.springframework\\.web\\..*\\.(DeferredResult|WebAsyncTask|\\w+Emitter|StreamingResponseBody)");

  final Method method;
  final Locked annotation;
  final boolean skips;
  final Duration timeout;
  final @Nullable TransactionAttribute transaction;
  private final List<NameTemplate> names;
  private final CronSchedule schedule;
  private final Optional<Duration> ttl;
  private final Optional<Duration> atLeast;
  private final Optional<Duration> atMost;

  LockedMethod(
      Method method,
      Class<?> beanClass,
      StringValueResolver placeholders,
      StringValueResolver expressions) {
    this.method = method;
    annotation =
        Objects.requireNonNull(AnnotatedElementUtils.findMergedAnnotation(method, Locked.class));
    transaction =
        new AnnotationTransactionAttributeSource(false).getTransactionAttribute(method, beanClass);
    Set<Scheduled> scheduled =
        AnnotatedElementUtils.findMergedRepeatableAnnotations(
            method, Scheduled.class, Schedules.class);
    schedule = new CronSchedule(scheduled, expressions);
    skips = annotation.skipIfBusy() || !scheduled.isEmpty();
    names =
        Arrays.stream(annotation.name())
            .map(name -> new NameTemplate(placeholders.resolveStringValue(name), method, beanClass))
            .toList();
    timeout =
        time("timeout", annotation.timeout(), placeholders)
            .orElse(Duration.ofSeconds(skips ? 0 : Long.MAX_VALUE));
    ttl = time("ttl", annotation.ttl(), placeholders);
    atLeast = time("atLeast", annotation.atLeast(), placeholders);
    atMost = time("atMost", annotation.atMost(), placeholders);

    Class<?> result = method.getReturnType();
    boolean isAsync =
        AnnotatedElementUtils.hasAnnotation(method, Async.class)
            || AnnotatedElementUtils.hasAnnotation(beanClass, Async.class);
    refuse(
        (method.getModifiers() & (Modifier.PRIVATE | Modifier.FINAL | Modifier.STATIC)) != 0,
        "a proxy cannot intercept a private, final or static method; remove that modifier");
    refuse(names.isEmpty(), "it has no name; write @Locked(name = \"stock/{0}\")");
    refuse(
        isDeferred(result)
            || KotlinDetector.isSuspendingFunction(method)
            || !isAsync
                && Future.class.isAssignableFrom(result)
                && !CompletionStage.class.isAssignableFrom(result),
        deferred(result));
    refuse(
        skips && result != void.class && result != Optional.class,
        "a skipped call has no result; return void or Optional");
    refuse(
        annotation.fenced() && (transaction == null || transaction.isReadOnly()),
        "a fence writes its mark in the method's transaction; add @Transactional, without"
            + " readOnly");
    refuse(
        isJob() && (names.size() > 1 || annotation.joinTransaction()),
        "a cron job has one lock and its own transactions; give one name, and remove"
            + " joinTransaction");
    refuse(
        annotation.atMostOnce() && scheduled.stream().allMatch(each -> each.cron().isEmpty()),
        "atMostOnce needs occurrences; add @Scheduled(cron = ...)");
  }

  boolean waitsForever() {
    return timeout.getSeconds() == Long.MAX_VALUE;
  }

  boolean isJob() {
    return !schedule.isEmpty();
  }

  /** Whether the method suspends a caller's transaction, and so commits before the release. */
  boolean suspendsTransaction() {
    return transaction != null
        && (transaction.getPropagationBehavior() == TransactionDefinition.PROPAGATION_REQUIRES_NEW
            || transaction.getPropagationBehavior()
                == TransactionDefinition.PROPAGATION_NOT_SUPPORTED);
  }

  Lockable<?> lock(Client client, @Nullable Object[] arguments) {
    List<String> rendered = names.stream().map(name -> name.render(arguments)).distinct().toList();
    return rendered.size() == 1
        ? configure(client.mutex(rendered.get(0))).reentrant()
        : configure(client.all(rendered)).reentrant();
  }

  Job job(Client client) {
    Job job = schedule.apply(configure(client.job(names.get(0).sample())));
    return annotation.atMostOnce() ? job.atMostOnce() : job;
  }

  /** Checks the names and times, and that the engine stores jobs. */
  void check(Client client) {
    names.forEach(name -> configure(client.mutex(name.sample())));
    if (isJob()) {
      job(client).history();
    }
  }

  /** Refuses deferred work that the declared type did not reveal. */
  void checkResult(@Nullable Object result) {
    if (result != null
        && (isDeferred(result.getClass())
            || result instanceof Future<?> future
                && !(result instanceof CompletionStage)
                && !future.isDone())) {
      throw new IllegalStateException(describe(method) + ": " + deferred(result.getClass()));
    }
  }

  static String describe(Method method) {
    return "@Locked on " + ClassUtils.getQualifiedMethodName(method);
  }

  private <S extends Options<S>> S configure(S plain) {
    S lock = annotation.fenced() ? plain.fenced() : plain;
    lock = ttl.map(lock::ttl).orElse(lock);
    lock = atLeast.map(lock::atLeast).orElse(lock);
    return atMost.map(lock::atMost).orElse(lock);
  }

  private static boolean isDeferred(Class<?> type) {
    return !CompletionStage.class.isAssignableFrom(type)
        && (Flow.Publisher.class.isAssignableFrom(type)
            || BaseStream.class.isAssignableFrom(type)
            || Callable.class.isAssignableFrom(type)
            || type.getName().equals("org.reactivestreams.Publisher")
            || DEFERRED_WEB_TYPES.matcher(type.getName()).matches()
            || ReactiveAdapterRegistry.getSharedInstance().getAdapter(type) != null);
  }

  private static String deferred(Class<?> type) {
    return "the work behind its "
        + type.getSimpleName()
        + " would run after the release; return a plain value or a CompletableFuture";
  }

  private static Optional<Duration> time(
      String attribute, String written, StringValueResolver placeholders) {
    String text = placeholders.resolveStringValue(written).strip();
    if (text.isEmpty()) {
      return Optional.empty();
    }
    String problem =
        attribute
            + " = \""
            + text
            + "\" is invalid; write a time with a unit, such as 500ms, 5s or PT5S";
    refuse(text.contains("-") || text.matches("\\d*[1-9]\\d*"), problem);
    try {
      return Optional.of(DurationStyle.detectAndParse(text));
    } catch (IllegalArgumentException e) {
      throw new IllegalArgumentException(problem, e);
    }
  }

  private static void refuse(boolean isInvalid, String problem) {
    if (isInvalid) {
      throw new IllegalArgumentException(problem);
    }
  }
}
