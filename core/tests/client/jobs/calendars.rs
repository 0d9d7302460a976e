//! Schedules, and periods that are called by real calendars.

use std::time::{SystemTime, UNIX_EPOCH};

use leasehold_core::job::Calendar;

use super::*;

const MINUTE: u64 = 60_000;

fn berlin(expression: &str) -> Calendar {
    Calendar::new(expression, Some("Europe/Berlin")).unwrap()
}

/// A time in UTC in 2027, such as `01-04 19:00`, which is a Monday.
pub(super) fn at(text: &str) -> u64 {
    format!("2027-{text}Z").parse::<jiff::Timestamp>().unwrap().as_millisecond() as u64
}

pub(super) fn time(ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(ms)
}

fn times(calendar: &Calendar, after: u64, count: usize) -> Vec<u64> {
    let all = std::iter::successors(Some(time(after)), |time| calendar.next_after(*time));
    all.skip(1).take(count).map(|time| time.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64).collect()
}

#[test]
fn the_forms_of_crontab_kubernetes_and_spring_have_their_times() {
    for (expression, after, expected) in [
        ("0 20 * * 1-5", "01-01 00:00", ["01-01 19:00", "01-04 19:00"]),
        ("0\t20 * jan sat,7", "01-01 00:00", ["01-02 19:00", "01-03 19:00"]),
        ("0 12 13 * FRI", "01-02 00:00", ["01-08 11:00", "01-13 11:00"]),
        ("0 0 12 1-7 * FRI", "01-02 00:00", ["02-05 11:00", "03-05 11:00"]),
        ("CRON_TZ=Europe/Berlin 5/20 ? * * ?", "01-01 00:00", ["01-01 00:05", "01-01 00:25"]),
        ("*/10 * * * * *", "01-01 00:00", ["01-01 00:00:10", "01-01 00:00:20"]),
        ("0 0 12 L * ?", "01-01 00:00", ["01-31 11:00", "02-28 11:00"]),
        ("0 0 12 LW * *", "01-01 00:00", ["01-29 11:00", "02-26 11:00"]),
        ("0 0 12 ? * MON#2", "01-01 00:00", ["01-11 11:00", "02-08 11:00"]),
        ("@weekly", "01-01 00:00", ["01-02 23:00", "01-09 23:00"]),
        ("0 12 * * */2", "01-04 00:00", ["01-05 11:00", "01-07 11:00"]),
        ("0 0 12 * * */2", "01-04 00:00", ["01-04 11:00", "01-06 11:00"]),
        ("0 0 12 * * sun/2", "01-04 00:00", ["01-10 11:00", "01-17 11:00"]),
        ("0 0 12 * * 7-5/2", "01-04 00:00", ["01-05 11:00", "01-07 11:00"]),
        // The clocks change on 28 March and 31 October, at 01:00 UTC.
        ("30 2 * * *", "03-27 12:00", ["03-28 01:00", "03-29 00:30"]),
        ("30 2 * * *", "10-30 12:00", ["10-31 00:30", "11-01 01:30"]),
        ("23 0-23/2 * * *", "03-28 00:00", ["03-28 01:00", "03-28 02:23"]),
        ("23 0-23/2 * * *", "10-31 00:00", ["10-31 00:23", "10-31 03:23"]),
        ("30 * * * *", "10-31 00:00", ["10-31 00:30", "10-31 01:30"]),
    ] {
        assert_eq!(times(&berlin(expression), at(after), 2), expected.map(at), "{expression}");
    }
}

#[test]
fn every_call_around_a_change_of_the_clocks_belongs_to_the_latest_time() {
    for expression in
        ["30 2 * * *", "0 2,3 * * *", "0 3 * * *", "*/20 * * * *", "15 */2 * * *", "23 0-23/2 * * *"]
    {
        for change in ["03-28 01:00", "10-31 01:00"].map(at) {
            let calendar = berlin(expression);
            let due = times(&calendar, change - 2 * DAY, 160);
            for mark in (change - 2 * HOUR..change + 2 * HOUR).step_by(15 * MINUTE as usize) {
                for call in [mark - MINUTE - 1, mark - MINUTE, mark, mark + 1000] {
                    let latest = due.iter().rfind(|due| **due <= call + MINUTE).copied().map(time);
                    assert_eq!(calendar.occurrence(time(call)), latest, "{expression} at {call}");
                }
            }
        }
    }
}

#[tokio::test]
async fn a_retry_in_the_morning_leaves_the_evening_its_run() {
    let hosts = Hosts::new();
    let job = hosts.job().schedule(berlin("0 20 * * 1-5"));
    hosts.wall.0.store(at("01-04 19:00"), SeqCst);
    assert!(ran(&job, Err(())).await);
    hosts.wall.0.store(at("01-05 08:15"), SeqCst);
    let retry = job.run_scheduled(|_, time| async move { time.ok_or(()) }).await.unwrap();
    assert!(matches!(retry, Ran::Here { output: Ok(due), .. } if due == time(at("01-04 19:00"))));
    for (call, runs) in [
        ("01-05 18:58", false),
        ("01-05 18:59:30", true),
        ("01-05 19:00", false),
        ("01-09 12:00", true),
        ("01-11 18:00", false),
    ] {
        assert_eq!(hosts.call(&job, at(call)).await, runs, "{call}");
    }
}

#[tokio::test]
async fn a_call_that_waits_past_the_next_time_keeps_its_own() {
    let hosts = Hosts::new();
    let job = hosts.job().schedule(berlin("@hourly"));
    hosts.wall.0.store(EPOCH + 2 * HOUR, SeqCst);
    let guard = hosts.client.mutex("job").unwrap().lock().await.unwrap();
    let begin = async |call| job.attempt().unwrap().called_at(time(call)).begin(&guard).await;
    let Ok(Begin::Started(late)) = begin(EPOCH + HOUR).await else { panic!("not started") };
    late.finish(End::Succeeded).await.unwrap();
    assert!(matches!(begin(EPOCH + 2 * HOUR).await, Ok(Begin::Started(_))));
    assert!(matches!(begin(EPOCH + HOUR).await, Ok(Begin::Skipped(_))));
    assert!(begin(EPOCH).await.unwrap_err().to_string().contains("has already started"));
}

#[tokio::test]
async fn a_changed_schedule_counts_the_last_run_and_warns() {
    let hosts = Hosts::new();
    let [old, same, new] =
        ["0 20 * * *", "0 0 20 * * ?", "0 6 * * *"].map(|cron| hosts.job().schedule(berlin(cron)));
    assert!(hosts.call(&hosts.every(DAY), at("01-04 19:00")).await);
    assert_eq!(hosts.warnings(&old, at("01-04 19:01")).await, None);
    assert_eq!(hosts.warnings(&old, at("01-05 19:00")).await.unwrap(), "");
    assert!(!hosts.call(&hosts.every(DAY), at("01-05 19:01")).await);
    assert_eq!(hosts.warnings(&same, at("01-06 19:00")).await.unwrap(), "");
    assert_eq!(hosts.warnings(&new, at("01-06 21:00")).await, None);
    assert!(hosts.warnings(&new, at("01-07 05:00")).await.unwrap().contains("while hosts disagree"));
    assert_eq!(hosts.warnings(&new, at("01-08 05:00")).await.unwrap(), "");
}

#[tokio::test]
async fn a_weekday_job_is_overdue_only_after_a_time_that_it_missed() {
    let hosts = Hosts::new();
    let job = hosts.job().schedule(berlin("0 20 * * 1-5"));
    assert_eq!(hosts.count(&job, ["01-04 19:00", "01-06 19:00", "01-08 18:59:50"].map(at)).await, 3);
    // The companion is beyond the end of this page.
    let history = hosts
        .client
        .jobs(Query { limit: 1, ..Query::default() }, None)
        .await
        .unwrap()
        .jobs
        .remove(0)
        .1
        .unwrap();
    let outlook = |now| history.outlook(time(at(now))).unwrap();
    assert_eq!(outlook("01-10 12:00").next_due, time(at("01-11 19:00")));
    assert_eq!(outlook("01-11 19:30").missed, ["01-07 19:00", "01-05 19:00"].map(at).map(time));
    assert_eq!(outlook("01-11 20:01").missed.len(), 3);
    for (now, idle, running) in [
        ("01-10 23:00", false, false),
        ("01-11 19:59", false, false),
        ("01-11 20:01", true, false),
        ("01-12 19:01", true, true),
    ] {
        assert_eq!(
            [false, true].map(|is_running| outlook(now).is_overdue(is_running)),
            [idle, running],
            "{now}"
        );
    }
}

/// Three hosts call at each time, and now and then an operator calls in between.
#[tokio::test]
async fn with_real_calendars_a_period_skips_only_what_a_manual_run_replaced_and_warns_of_that() {
    for (cron, period) in [
        ("0 20 * * *", DAY),
        ("30 2 * * 1-5", DAY),
        ("@hourly", HOUR),
        ("@weekly", 7 * DAY),
        ("@monthly", 30 * DAY),
    ] {
        let mut replaced = 0;
        for seed in 0..6 {
            let (hosts, mut rng) = (Hosts::new(), StdRng::seed_from_u64(seed));
            let job = hosts.every(period);
            let change = at(["03-28 01:00", "10-31 01:00"][seed as usize % 2]);
            for (nth, pair) in
                times(&berlin(cron), change - rng.random_range(0..30 * period), 40).windows(2).enumerate()
            {
                let (due, context) = (pair[1], format!("`{cron}`, seed {seed}, occurrence {nth}"));
                let call = rng.random_range(pair[0] + MINUTE..due);
                let manual = if nth % 4 == 3 { hosts.warnings(&job, call).await } else { None };
                let mut runs = Vec::new();
                for _ in 0..3 {
                    runs.extend(hosts.warnings(&job, due + rng.random_range(0..40_000) - 10_000).await);
                }
                match manual {
                    Some(warning) if runs.is_empty() => {
                        assert!(
                            warning.contains("replaces the next one") || due - call < period / 6,
                            "{context}"
                        );
                        replaced += 1;
                    }
                    _ => assert_eq!(runs, [""], "{context}"),
                }
            }
        }
        assert!(replaced > 5, "{cron}: {replaced}");
    }
}

#[tokio::test]
async fn frequent_callers_get_no_warning() {
    let hosts = Hosts::new();
    for hour in 0..15 * 24 {
        let warning = hosts.warnings(&hosts.every(DAY), EPOCH + hour * HOUR).await.unwrap_or_default();
        // The second run comes after half a period, as a manual one would.
        assert!(warning.is_empty() || hour < 48, "hour {hour}: {warning}");
    }
}

#[tokio::test]
async fn attempts_count_failed_and_dead_runs_beyond_the_recent_ones() {
    for kind in 0..3 {
        let hosts = Hosts::new();
        let job = [hosts.job().schedule(berlin("@daily")), hosts.every(DAY), hosts.job().once_for("v1")]
            [kind]
            .clone()
            .attempts(3);
        assert!(ran(&job, Err(())).await && ran(&job, Err(())).await);
        assert_eq!(hosts.count(&hosts.job(), [EPOCH; 2 * RUNS_KEPT]).await, 2 * RUNS_KEPT);
        drop(start(&hosts.client, &job).await);
        let error = job.run(|_| async { Ok::<_, ()>(()) }).await.unwrap_err();
        assert!(
            error.kind() == ErrorKind::Refused && error.to_string().contains("3 of 3 attempts"),
            "{error}"
        );
        assert!(ran(&job.clone().attempts(4), Ok(())).await && !ran(&job, Ok(())).await);
        assert_eq!(hosts.call(&job, EPOCH + DAY).await, kind < 2);
    }
}

#[tokio::test]
async fn a_manual_run_over_half_a_period_ahead_costs_no_short_month_its_run() {
    for (cron, period) in [("@monthly", 30 * DAY), ("@monthly", 31 * DAY), ("0 23 L * *", 30 * DAY)] {
        for calls in times(&berlin(cron), EPOCH, 16).windows(4) {
            let hosts = Hosts::new();
            let all = [&[calls[0] - period / 2 - MINUTE], calls].concat();
            assert_eq!(hosts.count(&hosts.every(period), all).await, 5, "{cron} from {}", calls[0]);
        }
    }
}

#[tokio::test]
async fn an_expression_with_two_readings_warns_once_and_shows_a_spelling_that_does_not() {
    for (cron, spelling) in [
        ("0 3 */2 * 1-5", "0 3 */2 * +1-5"),
        ("0 3 1-7 * */7", "0 3 1-7 * 0-6/7"),
        ("0 0 3 * * sun-sun", "0 0 3 * * SUN"),
        ("0 0 3 ? * 2-3,6#1", "0 0 3 ? * TUE,WED,SAT#1"),
        ("0 3 * * 1/2", "0 3 * * SUN,MON,WED,FRI"),
        // EventBridge
        ("0 3 * * ? *", "0 3 * * *"),
        ("0/15 3 1 * ? *", "0/15 3 1 * *"),
        ("15 10 ? * 2 *", "15 10 * * MON"),
        ("15 10 ? * 1,3-7 *", "15 10 * * SUN,TUE-SAT"),
    ] {
        for (expression, warns) in [(cron, true), (spelling, false)] {
            let (hosts, due) = (Hosts::new(), times(&berlin(expression), EPOCH, 2));
            let job = hosts.job().schedule(berlin(expression));
            let first = hosts.warnings(&job, due[0]).await.unwrap();
            assert!(
                if warns { first.contains(&format!("'{spelling}'")) } else { first.is_empty() },
                "{expression}: {first}"
            );
            assert_eq!(hosts.warnings(&job, due[1]).await.unwrap(), "");
        }
    }
}

#[tokio::test]
async fn schedules_of_spring_and_quartz_are_not_taken_for_eventbridge() {
    for expression in
        ["0 0 3 * * ?", "0 0 3 ? * *", "0 0 3 ? * MON", "0 3 * * * *", "0 3 ? * MON", "0 3 * * ?"]
    {
        let (hosts, due) = (Hosts::new(), times(&berlin(expression), EPOCH, 1));
        let job = hosts.job().schedule(berlin(expression));
        assert_eq!(hosts.warnings(&job, due[0]).await.unwrap(), "", "{expression}");
    }
}

#[test]
fn an_invalid_schedule_from_eventbridge_is_refused_with_its_spelling_here() {
    for (expression, spelling, first) in [
        ("0 18 ? * MON-FRI *", "0 18 * * MON-FRI", "01-01 17:00"),
        ("cron(0 3 * * ? *)", "0 3 * * *", "01-01 02:00"),
        ("0 3 L * ? 2027", "0 3 L * *", "01-31 02:00"),
        ("0 3 ? * 3#2 *", "0 3 * * TUE#2", "01-12 02:00"),
        ("0 3 ? * 6L *", "0 3 * * FRIL", "01-29 02:00"),
        ("0 3 ? * L *", "0 3 * * SAT", "01-02 02:00"),
    ] {
        let error = Calendar::new(expression, Some("UTC")).unwrap_err().to_string();
        assert!(error.contains("EventBridge") && error.ends_with(&format!("'{spelling}'")), "{error}");
        assert_eq!(times(&berlin(spelling), at("01-01 00:00"), 1), [at(first)], "{spelling}");
    }
}

#[tokio::test]
async fn runs_that_are_equally_late_warn_of_the_zone() {
    let hosts = Hosts::new();
    let job = hosts.job().schedule(berlin("0 3 * * *"));
    for (call, warns) in
        [("01-04 14:20", false), ("01-05 08:00", false), ("01-06 08:01", true), ("01-07 08:00", false)]
    {
        assert_eq!(
            hosts.warnings(&job, at(call)).await.unwrap().contains("another time zone"),
            warns,
            "{call}"
        );
    }
}

#[tokio::test]
async fn a_skip_warns_once_for_each_occurrence_if_its_call_began_late() {
    let hosts = Hosts::new();
    let job = hosts.job().schedule(berlin("0 3 * * *"));
    for due in ["01-04 02:00", "01-05 02:00"].map(at) {
        assert!(hosts.call(&job, due).await);
        hosts.wall.0.store(due + 5 * HOUR, SeqCst);
        for (job, delay, warns) in [
            (&job, HOUR - 1, false),
            (&job.clone().polling(), 2 * HOUR, false),
            (&job, HOUR, true),
            (&job, 2 * HOUR, false),
        ] {
            let attempt = job.attempt().unwrap().called_at(time(due + delay));
            let run = attempt.settled_by().await.unwrap().unwrap();
            assert_eq!(attempt.skip_warning(Some(&run)).await.is_some(), warns, "{delay}");
        }
    }
}

#[tokio::test]
async fn without_the_fields_that_earlier_releases_drop_a_stop_is_a_failure_and_keeps_its_time() {
    let (hosts, name, due) = (Hosts::new(), Name::new("job").unwrap(), EPOCH - HOUR);
    let job = hosts.job().schedule(berlin("@daily"));
    let (_guard, started) = start(&hosts.client, &job).await;
    started.finish(End::Stopped).await.unwrap();
    assert_eq!(ends(&job).await, [Some(End::Stopped)]);
    let store = hosts.client.engine().jobs().unwrap();
    let record = store.read(&name).await.unwrap().unwrap();
    let older = format!("{}}}]}}", record.split_once(r#","due_ms":"#).unwrap().0);
    assert!(store.swap(&name, Some(&record), Some(&older)).await.unwrap());
    assert_eq!(ends(&job).await, [Some(End::Failed)]);
    assert_eq!(job.history().await.unwrap().runs()[0].scheduled(), Some(time(due)));
}

#[tokio::test]
async fn a_scheduler_that_needs_both_day_fields_is_suspected_once_times_are_left_out() {
    for (second, warns) in [("01-05 02:00", false), ("02-01 02:00", true)] {
        let hosts = Hosts::new();
        let job = hosts.job().schedule(berlin("0 3 1-7 * MON"));
        assert_eq!(hosts.warnings(&job, at("01-04 02:00")).await.unwrap(), "");
        assert_eq!(hosts.warnings(&job, at(second)).await.unwrap().contains("'0 3 1-7 * +MON'"), warns);
    }
}
