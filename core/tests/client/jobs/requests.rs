//! The requests that one run sends to the job store.

use std::sync::Mutex;

use super::*;
use leasehold_core::ListingHandle;

/// Logs `c` for a read of the companion, `m` for one of the main record, `s` for a swap, and `.` for each answer.
#[derive(Clone, Debug)]
struct Logged {
    memory: Memory,
    log: Arc<Mutex<String>>,
    /// The answer to the next read of the main record, as if that had been applied long before its companion's.
    stale_main: Arc<Mutex<Option<String>>>,
}

impl Logged {
    fn new() -> (Self, Job) {
        let store =
            Self { memory: Memory::new(Env::system()), log: Arc::default(), stale_main: Arc::default() };
        (store.clone(), Client::new(store).unwrap().job("job").unwrap())
    }

    async fn round_trip(&self, request: char) -> Arc<dyn JobStore> {
        self.log.lock().unwrap().push(request);
        tokio::task::yield_now().await;
        self.log.lock().unwrap().push('.');
        self.memory.jobs().unwrap()
    }

    fn take_log(&self) -> String {
        std::mem::take(&mut self.log.lock().unwrap())
    }
}

impl JobStore for Logged {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(async {
            let is_main = name.as_str() == "job";
            let record = self.round_trip(if is_main { 'm' } else { 'c' }).await.read(name).await?;
            Ok(self.stale_main.lock().unwrap().take_if(|_| is_main).or(record))
        })
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(async move { self.round_trip('s').await.swap(name, expected, new).await })
    }

    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> Call<'a, Records> {
        Box::pin(async move { self.round_trip('l').await.list(query, handle).await })
    }

    leasehold_core::without!(warning);
}

impl Wrapper for Logged {
    fn inner(&self) -> &dyn Engine {
        &self.memory
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(Arc::new(self.clone()))
    }
}

#[tokio::test]
async fn a_run_reads_together_before_the_lock_and_under_it_and_not_at_its_end() {
    let (store, job) = Logged::new();
    let job = job.once_for("a");
    assert!(ran(&job, Ok(())).await);
    assert_eq!(store.take_log(), "cm..cm..s.s.");
    assert!(!ran(&job, Ok(())).await);
    assert_eq!(store.take_log(), "cm..");
}

#[tokio::test]
async fn a_start_reads_the_main_record_after_a_companion_that_its_check_has_not_seen() {
    let (store, job) = Logged::new();
    let client = Client::new(store.clone()).unwrap();
    let [a, b] = ["a", "b"].map(|key| job.clone().once_for(key).attempts(2));
    let [checked, unchecked] = [(); 2].map(|()| a.attempt().unwrap());
    assert!(ran(&a, Err(())).await && checked.settled_by().await.unwrap().is_none());
    let after_failure = store.read(&Name::new("job").unwrap()).await.unwrap();
    assert!(ran(&a, Ok(())).await && ran(&b, Ok(())).await);
    let guard = client.mutex("job").unwrap().lock().await.unwrap();
    *store.stale_main.lock().unwrap() = after_failure;
    for (attempt, log) in [(checked, "cm..m."), (unchecked, "c.m.")] {
        store.take_log();
        assert!(matches!(attempt.begin(&guard).await.unwrap(), Begin::Skipped(_)));
        assert_eq!(store.take_log(), log);
    }
}

#[tokio::test]
async fn a_main_record_that_is_older_than_its_companion_does_not_refuse_a_settled_call() {
    let (store, job) = Logged::new();
    let [a, b] = ["a", "b"].map(|key| job.clone().once_for(key).attempts(2));
    assert!(ran(&a, Err(())).await);
    let after_failure = store.read(&Name::new("job").unwrap()).await.unwrap();
    assert!(ran(&a, Ok(())).await && ran(&b, Ok(())).await);
    *store.stale_main.lock().unwrap() = after_failure;
    assert!(!ran(&a, Ok(())).await);
}
