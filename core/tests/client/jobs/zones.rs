//! One schedule on hosts that disagree about the time zone, or about its rules.

use leasehold_core::job::Calendar;

use super::calendars::{at, time};
use super::*;

impl Hosts {
    fn given(&self, cron: &str, zone: &str) -> Job {
        self.job().schedule(Calendar::new(cron, Some(zone)).unwrap())
    }

    /// The job on a host in `zone`, whose caller has named no zone.
    fn assumed(&self, cron: &str, zone: &str) -> Job {
        self.job().schedule(Calendar::new(cron, Some(zone)).unwrap().with_assumed_zone())
    }

    async fn refusal(&self, job: &Job, time: u64) -> String {
        self.wall.0.store(time, SeqCst);
        let error = job.run::<(), (), _>(|_| async { panic!("the work started") }).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Refused);
        error.to_string()
    }

    /// Replaces a text in the job's records.
    async fn rewrite(&self, from: &str, to: &str) {
        let store = self.client.engine().jobs().unwrap();
        for (name, old) in store.list(&Query { limit: 9, ..Query::default() }, None).await.unwrap().records {
            assert!(store.swap(&name, Some(&old), Some(&old.replace(from, to))).await.unwrap());
        }
    }

    /// Calls the job in Vancouver on a host whose rules for that zone are those of `rules`.
    async fn call_with_rules(&self, cron: &str, rules: &str, time: u64) -> bool {
        self.rewrite("America/Vancouver", rules).await;
        let has_run = self.call(&self.given(cron, rules), time).await;
        self.rewrite(rules, "America/Vancouver").await;
        has_run
    }
}

#[tokio::test]
async fn a_second_zone_is_refused_each_day_and_takes_over_when_the_first_is_gone() {
    for (cron, hour, is_from_older_release) in [("0 3 * * *", 3, false), ("@daily", 0, true)] {
        let hosts = Hosts::new();
        let [berlin, utc] = ["Europe/Berlin", "UTC"].map(|zone| hosts.assumed(cron, zone));
        let days = ["01-04 00:00", "01-05 00:00", "01-06 00:00"].map(|day| at(day) + hour * HOUR);
        for due in days {
            assert!(hosts.call(&berlin, due - HOUR).await);
            if is_from_older_release {
                hosts.rewrite(r#""local":"#, r#""unknown":"#).await;
            }
            let error = hosts.refusal(&utc, due).await;
            assert!(error.contains("`--timezone Europe/Berlin`"), "{error}");
        }
        assert!(hosts.call(&utc, days[2] + DAY).await);
    }
}

#[tokio::test]
async fn a_second_zone_runs_if_it_was_given_or_the_time_has_a_wildcard_or_the_first_run_failed() {
    for (cron, is_given, result) in
        [("0 3 * * *", true, Ok(())), ("*/60 3 * * *", false, Ok(())), ("0 3 * * *", false, Err(()))]
    {
        let hosts = Hosts::new();
        hosts.wall.0.store(at("01-04 02:00"), SeqCst);
        assert!(ran(&hosts.assumed(cron, "Europe/Berlin"), result).await);
        let utc = if is_given { hosts.given(cron, "UTC") } else { hosts.assumed(cron, "UTC") };
        assert!(hosts.call(&utc, at("01-04 03:00")).await, "{cron}");
    }
}

#[tokio::test]
async fn a_second_zone_repeats_no_time_that_has_left_the_history() {
    let (hosts, cron) = (Hosts::new(), "0,15,30,45 9-17 * * *");
    let [berlin, new_york] = ["Europe/Berlin", "America/New_York"].map(|zone| hosts.assumed(cron, zone));
    for quarter in 0..24 {
        assert!(hosts.call(&berlin, at("01-04 08:00") + quarter * HOUR / 4).await);
    }
    assert!(hosts.refusal(&new_york, at("01-04 14:00")).await.contains("`--timezone Europe/Berlin`"));
    assert!(hosts.call(&new_york, at("01-04 20:00")).await, "15:00 has not run");
}

#[tokio::test]
async fn a_second_zone_gets_no_attempts_of_its_own() {
    let hosts = Hosts::new();
    hosts.wall.0.store(at("01-04 02:00"), SeqCst);
    assert!(ran(&hosts.assumed("0 3 * * *", "Europe/Berlin").attempts(1), Err(())).await);
    let utc = hosts.assumed("0 3 * * *", "UTC");
    assert!(hosts.refusal(&utc.clone().attempts(1), at("01-04 03:00")).await.contains("Europe/Berlin"));
    assert!(hosts.call(&utc.attempts(2), at("01-04 03:00")).await);
}

#[tokio::test]
async fn a_zone_with_the_same_offset_is_skipped() {
    let hosts = Hosts::new();
    assert!(hosts.call(&hosts.assumed("0 3 * * *", "Europe/Berlin"), at("01-04 02:00")).await);
    assert!(!hosts.call(&hosts.assumed("0 3 * * *", "Europe/Paris"), at("01-04 02:00")).await);
}

#[tokio::test]
async fn a_failure_in_a_zone_with_the_same_offset_uses_one_attempt() {
    let hosts = Hosts::new();
    let [berlin, paris] = ["Europe/Berlin", "Europe/Paris"].map(|zone| hosts.assumed("0 3 * * *", zone));
    let [berlin, paris] = [berlin, paris].map(|job| job.attempts(2));
    hosts.wall.0.store(at("01-04 02:00"), SeqCst);
    assert!(ran(&berlin, Err(())).await && ran(&paris, Err(())).await);
    let error = hosts.refusal(&paris, at("01-04 02:00")).await;
    assert!(error.contains("used 2 of 2 attempts"), "{error}");
}

/// Phoenix stays at UTC-7, and Los Angeles is at UTC-8 from 7 November to 14 March.
const EDITIONS: [&str; 2] = ["America/Phoenix", "America/Los_Angeles"];

#[tokio::test]
async fn hosts_with_two_editions_of_a_zone_run_each_local_time_once() {
    for (cron, per_day) in
        [("0 3 * * *", 1), ("30 2 * * *", 1), ("30 1 * * *", 1), ("0 3,4 * * *", 2), ("0 9-12 * * *", 4)]
    {
        for (first, order) in [("03-12 07:00", [0, 1]), ("11-05 07:00", [0, 1]), ("11-05 07:00", [1, 0])] {
            let (hosts, mut calls) = (Hosts::new(), Vec::new());
            for rules in order.map(|nth| EDITIONS[nth]) {
                let calendar = Calendar::new(cron, Some(rules)).unwrap();
                let times = std::iter::successors(Some(time(at(first))), |time| calendar.next_after(*time));
                let millis = times.map(|due| due.duration_since(time(0)).unwrap().as_millis() as u64);
                calls.extend(millis.skip(1).take(5 * per_day).map(|due| (due, rules)));
            }
            calls.sort_by_key(|(due, _)| *due);
            let mut runs = 0;
            for (due, rules) in calls {
                runs += usize::from(hosts.call_with_rules(cron, rules, due).await);
            }
            assert_eq!(runs, 5 * per_day, "`{cron}` from {first}, order {order:?}");
        }
    }
}

#[tokio::test]
async fn a_run_under_other_rules_counts_without_its_local_time_and_is_not_reported_as_missed() {
    let (hosts, cron) = (Hosts::new(), "0 3 * * *");
    for day in ["01-04 10:00", "01-05 10:00"] {
        assert!(hosts.call_with_rules(cron, EDITIONS[0], at(day)).await);
    }
    hosts.rewrite("America/Vancouver", EDITIONS[1]).await;
    let outlook = hosts.job().history().await.unwrap().outlook(time(at("01-05 13:00"))).unwrap();
    assert!(outlook.missed.is_empty() && !outlook.is_overdue(false), "{outlook:?}");
    hosts.rewrite(r#""local":"#, r#""unknown":"#).await;
    assert!(!hosts.call_with_rules(cron, EDITIONS[1], at("01-05 11:00")).await);
    assert!(hosts.call_with_rules(cron, EDITIONS[1], at("01-06 11:00")).await);
}
