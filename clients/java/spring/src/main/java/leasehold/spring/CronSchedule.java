package leasehold.spring;

import java.time.Duration;
import java.time.Instant;
import java.time.ZoneId;
import java.time.ZonedDateTime;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Set;
import leasehold.Job;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.scheduling.support.CronExpression;
import org.springframework.util.StringUtils;
import org.springframework.util.StringValueResolver;

/** The cron expressions of a scheduled method. */
final class CronSchedule {
  /** A scheduler's timer can fire slightly before the wall clock shows the time. */
  private static final Duration EARLY = Duration.ofMillis(250);

  private static final long LOOK_BACK_SECONDS = Duration.ofDays(100 * 365).toSeconds();

  private static final int SEARCH_STEPS = 2000;

  private final List<Cron> crons = new ArrayList<>();

  CronSchedule(Set<Scheduled> annotations, StringValueResolver resolver) {
    for (Scheduled scheduled : annotations) {
      String text = resolver.resolveStringValue(scheduled.cron());
      String zone = resolver.resolveStringValue(scheduled.zone());
      if (StringUtils.hasText(text) && !text.equals(Scheduled.CRON_DISABLED)) {
        ZoneId id =
            StringUtils.hasText(zone)
                ? StringUtils.parseTimeZoneString(zone).toZoneId()
                : ZoneId.systemDefault();
        crons.add(
            new Cron(text.strip(), CronExpression.parse(text), id, StringUtils.hasText(zone)));
      }
    }
    if (!crons.isEmpty()
        && annotations.stream().anyMatch(scheduled -> scheduled.cron().isEmpty())) {
      throw new IllegalArgumentException(
          "it has both a cron expression and an interval; use two methods");
    }
  }

  boolean isEmpty() {
    return crons.isEmpty();
  }

  boolean sharesTimeWith(CronSchedule other) {
    return crons.stream().anyMatch(cron -> other.crons.stream().anyMatch(cron::sharesTimeWith));
  }

  /**
   * Gives the job this cron schedule, which monitoring and other languages understand. If only
   * Spring can evaluate the schedule, the job runs once for a key instead, which is the latest
   * scheduled time.
   */
  Job apply(Job job, boolean isPolling) {
    Cron first = crons.get(0);
    if (crons.size() == 1 && first.isPortable()) {
      try {
        String cron = first.unambiguous();
        Job scheduled = first.namesZone ? job.schedule(cron, first.zone) : job.schedule(cron);
        return isPolling ? scheduled.polling() : scheduled;
      } catch (IllegalArgumentException expected) {
        // leasehold rejects this schedule, for example for `L-3` or a zone without an IANA name.
        // Use a key instead.
      }
    }
    Instant now = Instant.now().plus(EARLY);
    return job.onceFor(
        crons.stream()
            .map(cron -> cron.latest(now))
            .max(Comparator.naturalOrder())
            .orElseThrow()
            .toString());
  }

  private record Cron(String text, CronExpression expression, ZoneId zone, boolean namesZone) {
    /**
     * Whether both expressions fire at some common time. In a bounded search, each in turn advances
     * to its first time at or after the other's.
     */
    boolean sharesTimeWith(Cron other) {
      ZonedDateTime time = expression.next(ZonedDateTime.now(zone));
      for (int step = 0; step < SEARCH_STEPS && time != null; step++) {
        Cron cron = step % 2 == 0 ? other : this;
        ZonedDateTime next =
            cron.expression.next(time.minusSeconds(1).withZoneSameInstant(cron.zone));
        if (next != null && next.isEqual(time)) {
          return true;
        }
        time = next;
      }
      return false;
    }

    /**
     * False if the weekday field has a step, as in {@code 1/2}. Stored records identify such a
     * job's runs by key, and all instances must do so in the same way.
     */
    boolean isPortable() {
      return !text.substring(text.lastIndexOf(' ') + 1).contains("/");
    }

    /**
     * Rewrites the parts of the expression that other schedulers read differently, so that they
     * keep the meaning that they have in Spring.
     */
    String unambiguous() {
      return text.replaceFirst("(?i)(?<=\\s)(\\S+,)?(SUN|7)-(SUN|7)(,\\S+)?$", "*")
          .replaceFirst("\\?(?=\\s+\\S+\\s+(\\S+,)?\\d\\S*$)", "*");
    }

    /**
     * Returns the latest scheduled time up to {@code now}. Spring can only search forward, so this
     * searches from ever earlier starting points.
     */
    Instant latest(Instant now) {
      Instant latest = Instant.MIN;
      for (long back = 1; back < LOOK_BACK_SECONDS && latest.equals(Instant.MIN); back *= 2) {
        ZonedDateTime time = expression.next(now.minusSeconds(back).atZone(zone));
        while (time != null && !time.toInstant().isAfter(now)) {
          latest = time.toInstant();
          time = expression.next(time);
        }
      }
      return latest;
    }
  }
}
