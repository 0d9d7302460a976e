//! Listing many job records, and removing the old ones.

use leasehold_core::ListingHandle;
use leasehold_core::job::{Calendar, OldJob};

use super::*;

impl Hosts {
    /// The jobs under `job` that are at least `age` old at `time`.
    async fn old(&self, time: u64, age: u64) -> Vec<OldJob> {
        self.wall.0.store(time, SeqCst);
        old(&self.client, age).await
    }
}

async fn old(client: &Client, age: u64) -> Vec<OldJob> {
    let found = client.old_jobs(&Name::new("job").unwrap(), Duration::from_millis(age)).await.unwrap();
    found.into_iter().map(Result::unwrap).collect()
}

/// The names of all stored records.
async fn stored(client: &Client) -> Vec<String> {
    let page =
        client.engine().jobs().unwrap().list(&Query { limit: 9, ..Query::default() }, None).await.unwrap();
    page.records.iter().map(|(name, _)| name.to_string()).collect()
}

#[tokio::test]
async fn an_old_job_loses_both_records_and_its_key_runs_again() {
    let hosts = Hosts::new();
    let (job, other) = (hosts.job().once_for("k").attempts(2), hosts.client.job("other").unwrap());
    assert!(hosts.call(&job, EPOCH).await && hosts.call(&other, EPOCH).await);
    assert_eq!(stored(&hosts.client).await, ["job", "job#leasehold-job", "other"]);
    for time in [EPOCH - 2 * DAY, EPOCH + DAY - 1] {
        assert!(hosts.old(time, DAY).await.is_empty());
    }
    let [old] = &hosts.old(EPOCH + DAY + HOUR, DAY).await[..] else { panic!("expected one job") };
    assert!(hosts.client.forget_old_job(old).await.unwrap());
    assert_eq!(stored(&hosts.client).await, ["other"]);
    assert!(ran(&job, Ok(())).await);
}

#[tokio::test]
async fn a_job_is_old_only_after_its_period_or_scheduled_time() {
    for (is_calendar, end) in [(true, EPOCH + DAY), (false, EPOCH + DAY + HOUR)] {
        let (hosts, daily) = (Hosts::new(), Calendar::new("0 0 * * *", Some("UTC")).unwrap());
        let job = if is_calendar { hosts.job().schedule(daily) } else { hosts.every(DAY) };
        assert!(hosts.call(&job, EPOCH + HOUR).await);
        // A later run without a period does not end the occurrence.
        assert!(hosts.call(&hosts.job(), EPOCH + 2 * HOUR).await);
        assert!(hosts.old(end - 1, 0).await.is_empty());
        assert_eq!(hosts.old(end, 0).await.len(), 1);
    }
}

#[tokio::test]
async fn a_job_is_kept_while_its_lock_is_busy_and_after_a_change() {
    for has_companion in [false, true] {
        let hosts = Hosts::new();
        let job = |key| {
            if has_companion { hosts.job().once_for(key).attempts(2) } else { hosts.job().once_for(key) }
        };
        let (guard, started) = start(&hosts.client, &job("a")).await;
        assert!(hosts.old(EPOCH + DAY, 0).await.is_empty(), "the job is running");
        started.finish(End::Succeeded).await.unwrap();
        let old = hosts.old(EPOCH + DAY, 0).await.remove(0);
        assert!(!hosts.client.forget_old_job(&old).await.unwrap());
        guard.release().await.unwrap();
        assert!(ran(&job("b"), Ok(())).await);
        assert!(!hosts.client.forget_old_job(&old).await.unwrap());
        assert_eq!(stored(&hosts.client).await.len(), 1 + usize::from(has_companion));
        assert!(!ran(&job("a"), Ok(())).await);
    }
}

#[tokio::test]
async fn a_removal_whose_replies_are_lost_is_finished_and_reported() {
    let wall = Arc::new(Wall(EPOCH.into()));
    let env = Env { clock: wall.clone(), ..Env::system() };
    let client = Client::builder(LostReplies(Memory::new(Env::system()))).env(env).spawn().unwrap();
    assert!(ran(&client.job("job").unwrap().once_for("k").attempts(2), Ok(())).await);
    wall.0.store(EPOCH + DAY, SeqCst);
    assert!(client.forget_old_job(&old(&client, HOUR).await[0]).await.unwrap());
    assert!(stored(&client).await.is_empty());
}

#[tokio::test]
async fn a_listing_reads_all_records_again_only_if_they_are_too_large_to_keep() {
    for (bytes, expected_reads) in [(1, 1), (1 << 20, 2)] {
        let all: Vec<_> =
            (10..50).map(|nth| (Name::new(&nth.to_string()).unwrap(), "x".repeat(bytes))).collect();
        let (handle, mut reads, mut listed) = (ListingHandle::new(), 0, Vec::new());
        let mut query = Query { limit: 3, ..Query::default() };
        loop {
            let read_all = async {
                reads += 1;
                Ok(all.iter().rev().cloned().collect())
            };
            let page = Records::kept_page(Some(&handle), &query, read_all).await.unwrap();
            listed.extend(page.records);
            let Some(next) = page.next else { break };
            query.after = Some(next);
        }
        assert!(listed == all);
        assert_eq!(reads, expected_reads);
    }
}
