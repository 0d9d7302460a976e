//! What a caller concludes about a run without an end, when the busy lock cannot be listed.

use leasehold_core::ListingHandle;
use leasehold_core::Page;
use leasehold_core::kit::Work;

use super::*;

/// Answers a number of listings. Later ones hang or fail.
#[derive(Debug)]
struct FewListings {
    memory: Memory,
    left: AtomicU64,
    hangs: bool,
}

impl Wrapper for FewListings {
    fn inner(&self) -> &dyn Engine {
        &self.memory
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        if self.left.fetch_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok() {
            self.inner().inspect(query, handle)
        } else if self.hangs {
            Box::pin(std::future::pending())
        } else {
            Box::pin(async { Err(Error::new(ErrorKind::Unavailable, "inspect", "the connection broke")) })
        }
    }
}

fn job_with(listings: u64, hangs: bool) -> (Client, Job) {
    let engine = FewListings { memory: Memory::new(Env::system()), left: listings.into(), hangs };
    let client = Client::new(engine).unwrap();
    let job = client.job("job").unwrap().once_for("v1");
    (client, job)
}

#[tokio::test]
async fn a_run_that_was_seen_without_its_lock_does_not_count_as_running_when_a_later_listing_fails() {
    for hangs in [true, false] {
        let (client, job) = job_with(1, hangs);
        drop(start(&client, &job).await);
        let _other = client.mutex("job").unwrap().lock().await.unwrap();
        let run = job.attempt().unwrap().taken_by().await.unwrap();
        assert!(run.is_none(), "hangs: {hangs}, {run:?}");
    }
}

#[tokio::test]
async fn a_live_run_counts_as_running_although_no_listing_succeeds() {
    for hangs in [true, false] {
        let (client, job) = job_with(0, hangs);
        let (guard, _started) = start(&client, &job).await;
        let run = job.attempt().unwrap().taken_by().await.unwrap();
        assert_eq!(run.map(|run| run.token()), Some(guard.token()), "hangs: {hangs}");
    }
}
