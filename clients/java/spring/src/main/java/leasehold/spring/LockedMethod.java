package leasehold.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import leasehold.Client;
import leasehold.Job;
import leasehold.Lockable;
import leasehold.Options;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.convert.DurationStyle;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.format.annotation.DurationFormat;
import org.springframework.format.datetime.standard.DurationFormatterUtils;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.scheduling.annotation.Schedules;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.util.ClassUtils;
import org.springframework.util.StringUtils;
import org.springframework.util.StringValueResolver;

/** A method with a valid {@link Locked} annotation. */
final class LockedMethod {
  final Method method;
  final Locked annotation;
  final boolean skips;
  final Set<Scheduled> scheduled;
  final boolean isAsync;
  final Duration timeout;
  final @Nullable TransactionAttribute transaction;
  final List<NameTemplate> names;
  final CronSchedule schedule;
  private final Optional<Duration> ttl;
  final Optional<Duration> atLeast;
  private final Optional<Duration> atMost;
  private final Optional<Duration> oncePer;

  /** The first {@code fixedRate} of its schedules. */
  final Optional<Duration> rate;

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
    scheduled =
        AnnotatedElementUtils.findMergedRepeatableAnnotations(
            method, Scheduled.class, Schedules.class);
    schedule = new CronSchedule(scheduled, expressions);
    oncePer = time("oncePer", annotation.oncePer(), placeholders);
    rate = scheduled.stream().flatMap(each -> rate(each, expressions).stream()).findFirst();
    skips = oncePer.isPresent() || annotation.skipIfBusy() || !scheduled.isEmpty();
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
    isAsync =
        AnnotatedElementUtils.hasAnnotation(method, Async.class)
            || AnnotatedElementUtils.hasAnnotation(beanClass, Async.class);
    refuse(
        (method.getModifiers() & (Modifier.PRIVATE | Modifier.FINAL | Modifier.STATIC)) != 0,
        "a proxy cannot intercept a private, final or static method; remove that modifier");
    refuse(names.isEmpty(), "it has no name; write @Locked(name = \"stock/{0}\")");
    refuse(
        skips && result != void.class && result != Optional.class,
        "a skipped call has no result; return void or Optional");
    refuse(
        annotation.fenced() && (transaction == null || transaction.isReadOnly()),
        "a fence writes its mark in the method's transaction; add @Transactional, without"
            + " readOnly");
    refuse(
        isJob() && (names.size() > 1 || annotation.joinTransaction()),
        "a job has one lock and its own transactions; give one name, and remove"
            + " joinTransaction");
    refuse(
        annotation.endsWithBlock() && (annotation.joinTransaction() || annotation.fenced()),
        "joinTransaction and fenced need the lock until the commit; remove them or endsWithBlock");
    boolean hasCron = scheduled.stream().anyMatch(each -> !each.cron().isEmpty());
    refuse(
        (annotation.atMostOnce() || annotation.finishesOnStop() || annotation.failsOnStop())
            && !hasCron
            && oncePer.isEmpty()
            && !wantsPeriod(),
        "atMostOnce, finishesOnStop and failsOnStop need occurrences; add @Scheduled(cron = ...), a"
            + " fixedRate without atLeast, or oncePer");
    refuse(
        annotation.polling() && !hasCron, "polling needs a schedule; add @Scheduled(cron = ...)");
    refuse(
        hasCron && oncePer.isPresent(),
        "its cron expression gives the occurrences; remove oncePer");
    refuse(
        annotation.finishesOnStop() && annotation.failsOnStop(),
        "finishesOnStop and failsOnStop are opposites; remove one");
  }

  String firstName() {
    return names.get(0).text;
  }

  boolean waitsForever() {
    return timeout.getSeconds() == Long.MAX_VALUE;
  }

  boolean isJob() {
    return !schedule.isEmpty() || oncePer.isPresent();
  }

  /** Whether its scheduler's calls should be a job, if {@link FixedRates} finds no obstacle. */
  boolean wantsPeriod() {
    return rate.isPresent() && atLeast.isEmpty() && !isJob();
  }

  private static Optional<Duration> rate(Scheduled scheduled, StringValueResolver resolver) {
    ChronoUnit unit = scheduled.timeUnit().toChronoUnit();
    if (scheduled.fixedRate() >= 0) {
      return Optional.of(Duration.of(scheduled.fixedRate(), unit));
    }
    try {
      return Optional.ofNullable(resolver.resolveStringValue(scheduled.fixedRateString()))
          .filter(StringUtils::hasText)
          .map(
              text ->
                  DurationFormatterUtils.detectAndParse(
                      text, DurationFormat.Unit.fromChronoUnit(unit)));
    } catch (IllegalArgumentException e) {
      // The scheduler reports this, and an application without one needs no rate.
      return Optional.empty();
    }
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
        ? reentrant(client.mutex(rendered.get(0)))
        : reentrant(client.all(rendered));
  }

  private <S extends Lockable<S>> S reentrant(S plain) {
    S lock = configure(plain).reentrant();
    return skips ? lock.skipping(ClassUtils.getQualifiedMethodName(method)) : lock;
  }

  Job job(Client client, @Nullable Object[] arguments) {
    Job job = job(client, names.get(0).render(arguments));
    boolean joins =
        SpringTransactions.state().filter(state -> state.isOpen && !state.isTest).isPresent();
    return joins && !annotation.endsWithBlock() ? job.untilCommit() : job;
  }

  private Job job(Client client, String name) {
    Job job = configure(client.job(name));
    job =
        schedule.isEmpty()
            ? job.oncePer(oncePer.or(() -> rate).orElseThrow())
            : schedule.apply(job, annotation.polling());
    job = annotation.finishesOnStop() ? job.finishesOnStop() : job;
    job = annotation.failsOnStop() ? job.finishesOnStop(false) : job;
    return annotation.atMostOnce() ? job.atMostOnce() : job;
  }

  /** Checks the names and times, and that the engine stores jobs. */
  void check(Client client) {
    names.forEach(name -> configure(client.mutex(name.sample())));
    if (isJob()) {
      job(client, names.get(0).sample()).history();
    }
  }

  static String describe(Method method) {
    return "@Locked on " + ClassUtils.getQualifiedMethodName(method);
  }

  private <S extends Options<S>> S configure(S plain) {
    S lock = annotation.fenced() ? plain.fenced() : plain;
    lock = annotation.endsWithBlock() ? lock.endsWithBlock() : lock;
    lock = ttl.map(lock::ttl).orElse(lock);
    lock = atLeast.filter(time -> !time.isZero()).map(lock::atLeast).orElse(lock);
    return atMost.map(lock::atMost).orElse(lock);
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
