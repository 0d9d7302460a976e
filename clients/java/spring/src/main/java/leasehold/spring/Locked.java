package leasehold.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import java.util.Optional;
import java.util.concurrent.CompletionStage;
import leasehold.BusyException;
import leasehold.Fence;
import leasehold.Guard;
import leasehold.Job;
import leasehold.Options;
import org.springframework.core.annotation.AliasFor;

/**
 * Runs a bean's method under a mutex, which is reentrant for nested calls. {@link Guard#current}
 * gives the token. A call on {@code this} bypasses the proxy, and takes no lock.
 *
 * <ul>
 *   <li>With {@code @Transactional}, the commit precedes the release, and a lost lock rolls back.
 *   <li>With {@code @Async}, the executor's thread takes the lock.
 *   <li>A returned {@link CompletionStage} keeps the lock until it completes. Reactive types are
 *       refused.
 *   <li>With {@code @Scheduled}, a busy lock skips the call. With a cron expression, the method is
 *       a {@link Job} that succeeds once for each scheduled time, however it is called. With a
 *       {@code fixedRate}, the scheduler's calls succeed once in each period, unless {@link
 *       #atLeast} is set.
 * </ul>
 *
 * <p>Texts may contain {@code ${property}}. Times are written as {@code 500ms}, {@code 5s} or
 * {@code PT5S}.
 */
@Documented
@Target({ElementType.METHOD, ElementType.ANNOTATION_TYPE})
@Retention(RetentionPolicy.RUNTIME)
public @interface Locked {
  /** An alias of {@link #name}. */
  @AliasFor("name")
  String[] value() default {};

  /**
   * The lock's name, or several to lock together. {@code {0}}, {@code {id}} and {@code {order.id}}
   * stand for an argument or its property. A list, a set or a map is refused. Write a literal brace
   * twice.
   */
  @AliasFor("value")
  String[] name() default {};

  /**
   * How long to wait for the lock before throwing {@link BusyException}. By default the wait has no
   * limit, but a method that skips its call when the lock is busy does not wait at all.
   */
  String timeout() default "";

  /**
   * Skips the call if the lock is busy. The method must return {@code void} or {@link Optional}.
   */
  boolean skipIfBusy() default false;

  /** Makes the method's transaction check the token first, as a {@link Fence} does. */
  boolean fenced() default false;

  /**
   * Allows a call within the caller's transaction, and holds the lock until that transaction ends.
   * Data that the transaction read before the lock may be out of date, and so may its snapshot.
   */
  boolean joinTransaction() default false;

  /**
   * Allows a call within the caller's transaction, and releases the lock when the method returns.
   * Set it only if the lock does not protect that transaction's data.
   */
  boolean endsWithBlock() default false;

  /** See {@link Options#ttl}. */
  String ttl() default "";

  /** See {@link Options#atLeast}. */
  String atLeast() default "";

  /** See {@link Options#atMost}. */
  String atMost() default "";

  /** For a job, does not let a later instance retry a run that failed or died. */
  boolean atMostOnce() default false;

  /**
   * Makes the method a job that runs once in this period across all instances, however it is
   * called. With a {@code fixedDelay}, use the same value. See {@link Job#oncePer}.
   */
  String oncePer() default "";

  /**
   * See {@link Job#finishesOnStop(boolean)}. Closing the application context counts as a stop for
   * its running jobs. If this attribute is false, the property {@code leasehold.finishes-on-stop}
   * decides, unless {@link #failsOnStop} is set.
   */
  boolean finishesOnStop() default false;

  /** For a job that returns early when it is stopped, makes each such run a failed attempt. */
  boolean failsOnStop() default false;

  /** See {@link Job#polling}. It needs a cron expression. */
  boolean polling() default false;
}
