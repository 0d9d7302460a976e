//! Jobs with more keys than their companion record holds.

use std::ops::Range;
use std::sync::atomic::AtomicI64;

use leasehold_core::ListingHandle;
use serde_json::{Value, json};
use xxhash_rust::xxh64::xxh64;

use super::*;

/// Counts the requests for job records and their bytes, and can fail a swap.
#[derive(Clone, Debug)]
struct Metered {
    memory: Memory,
    cost: Arc<[AtomicU64; 2]>,
    /// How many swaps succeed before one fails for good, as if its process had died. Negative for no failure.
    swaps_left: Arc<AtomicI64>,
}

impl Metered {
    fn count(&self, texts: [Option<&str>; 2]) {
        self.cost[0].fetch_add(1, SeqCst);
        self.cost[1].fetch_add(texts.iter().flatten().map(|text| text.len() as u64).sum(), SeqCst);
    }
}

impl JobStore for Metered {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(async {
            let record = self.memory.jobs().unwrap().read(name).await?;
            self.count([record.as_deref(), None]);
            Ok(record)
        })
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(async move {
            self.count([expected, new]);
            assert!(new.is_none_or(|text| text.len() <= leasehold_core::job::RECORD_BYTES_MAX));
            if self.swaps_left.fetch_sub(1, SeqCst) == 0 {
                return Err(Error::new(ErrorKind::Refused, "job", "crashed"));
            }
            self.memory.jobs().unwrap().swap(name, expected, new).await
        })
    }

    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> Call<'a, Records> {
        self.count([None, None]);
        Box::pin(async move { self.memory.jobs().unwrap().list(query, handle).await })
    }

    leasehold_core::without!(warning);
}

impl Wrapper for Metered {
    fn inner(&self) -> &dyn Engine {
        &self.memory
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(Arc::new(self.clone()))
    }
}

struct Stream {
    hosts: Hosts,
    store: Metered,
    name: String,
}

impl Stream {
    fn new(name: &str) -> Self {
        let memory = Memory::new(Env::system());
        let store = Metered { memory, cost: Arc::default(), swaps_left: Arc::new((-1).into()) };
        let wall = Arc::new(Wall(EPOCH.into()));
        let env = Env { clock: wall.clone(), ..Env::system() };
        let client = Client::builder(store.clone()).env(env).spawn().unwrap();
        Self { hosts: Hosts { client, wall }, store, name: name.to_owned() }
    }

    fn job(&self, key: usize) -> Job {
        self.hosts.client.job(&self.name).unwrap().once_for(&key.to_string())
    }

    /// Calls the job for each key, and returns how many calls ran.
    async fn runs(&self, keys: impl IntoIterator<Item = usize>) -> usize {
        let mut runs = 0;
        for key in keys {
            runs += usize::from(ran(&self.job(key), Ok(())).await);
        }
        runs
    }

    /// Changes the records as release 0.8 does when it runs these new keys: the companion keeps only the last 1,000.
    async fn run_as_0_8(&self, keys: Range<usize>) {
        let names =
            [self.name.clone(), format!("{}#leasehold-job", self.name)].map(|name| Name::new(&name).unwrap());
        let old = [self.store.read(&names[0]).await.unwrap(), self.store.read(&names[1]).await.unwrap()];
        let [main, companion] = old
            .each_ref()
            .map(|text| serde_json::from_str::<Value>(text.as_deref().unwrap_or("{}")).unwrap());
        let mut runs = Vec::from_iter(main["runs"].as_array().and_then(|runs| runs.last()).cloned());
        for key in keys {
            let guard = self.hosts.client.mutex(&self.name).unwrap().lock().await.unwrap();
            runs.push(json!({ "owner": "old", "token": guard.token(), "start_ms": EPOCH, "end": "succeeded", "key": key.to_string() }));
            guard.release().await.unwrap();
        }
        let mut summaries = companion["keys"].as_array().cloned().unwrap_or_default();
        for run in &runs {
            let hash = format!("{:016x}", xxh64(run["key"].as_str().unwrap().as_bytes(), 0));
            summaries.pop_if(|last| last.as_str().unwrap().starts_with(&hash));
            summaries.push(
                format!("{hash}{:014x}{:09x}0011", run["token"].as_u64().unwrap(), EPOCH / 1000).into(),
            );
        }
        let (last, keys) = (runs.last().unwrap(), &summaries[summaries.len().saturating_sub(KEYS_KEPT)..]);
        let new = [
            json!({ "version": 1, "runs": runs[runs.len().saturating_sub(50)..] }),
            json!({ "version": 1, "runs": [last], "counted": [last["token"], EPOCH], "keys": keys, "warned_ms": companion["warned_ms"] }),
        ];
        for ((name, old), new) in names.iter().zip(old).zip(new) {
            assert!(self.store.swap(name, old.as_deref(), Some(&new.to_string())).await.unwrap());
        }
    }

    /// Gives the job the keys from 0 to `end`. Only two are real calls, which fill the archive.
    async fn fill(&self, end: usize) {
        self.run_as_0_8(0..KEYS_KEPT).await;
        assert_eq!(self.runs([KEYS_KEPT]).await, 1);
        self.run_as_0_8(KEYS_KEPT + 1..end - 1).await;
        assert_eq!(self.runs([end - 1]).await, 1);
    }

    async fn records(&self) -> Vec<(Name, String)> {
        self.store.list(&Query { limit: 9999, ..Query::default() }, None).await.unwrap().records
    }

    /// Release 0.8 knows only the main record and the companion.
    async fn forget_as_0_8(&self) {
        for (name, record) in &self.records().await[..2] {
            assert!(self.store.swap(name, Some(record), None).await.unwrap());
        }
    }

    /// The requests and the bytes since the last call of this method.
    fn cost(&self) -> [u64; 2] {
        self.store.cost.each_ref().map(|count| count.swap(0, SeqCst))
    }
}

#[tokio::test]
async fn old_keys_keep_their_results_and_their_attempts() {
    let stream = Stream::new("job");
    let (failed, once) = (stream.job(9000).attempts(2), stream.job(9001).at_most_once());
    assert!(ran(&failed, Err(())).await && ran(&once, Err(())).await && ran(&stream.job(9002), Ok(())).await);
    stream.run_as_0_8(0..KEYS_KEPT - 3).await;
    assert_eq!(stream.runs(1000..1060).await, 60);
    assert_eq!(stream.runs((0..60).chain([9001, 9002])).await, 0);
    assert!(ran(&failed, Err(())).await);
    let error = failed.run(|_| async { Ok::<_, ()>(()) }).await.unwrap_err();
    assert!(error.to_string().contains("2 of 2 attempts"), "{error}");
}

#[tokio::test]
async fn the_longest_names_remember_their_keys_too() {
    let stream = Stream::new(&"é".repeat(115));
    stream.fill(1100).await;
    assert_eq!(stream.runs([0, 50]).await, 0);
    let stream = Stream::new(&"x".repeat(255));
    assert_eq!((stream.runs(0..60).await, stream.runs(0..60).await), (60, 0));
}

#[tokio::test]
async fn no_key_is_lost_if_a_start_dies_at_any_write_while_the_archive_is_created_or_grows() {
    let stream = Stream::new("job");
    stream.run_as_0_8(0..KEYS_KEPT).await;
    let mut end = KEYS_KEPT;
    for (calls, batch) in [(1, 900), (1, 900), (4, 60)] {
        for key in end..end + calls {
            // What a failed call has written stays, so each limit is tried several times.
            for nth in 0..1000 {
                stream.store.swaps_left.store(nth / 10, SeqCst);
                if stream.job(key).run(|_| async { Ok::<_, ()>(()) }).await.is_ok() {
                    break;
                }
            }
            stream.store.swaps_left.store(-1, SeqCst);
            // The failure may have hit the end of the run.
            stream.runs([key]).await;
        }
        stream.run_as_0_8(end + calls..end + calls + batch).await;
        end += calls + batch;
    }
    assert!(stream.records().await.len() > 3 + 8, "the archive has not grown");
    assert_eq!(stream.runs((0..end).step_by(13).chain(998..1003)).await, 0);
}

#[tokio::test]
async fn a_run_moves_few_bytes_once_the_job_has_an_archive() {
    let stream = Stream::new("job");
    stream.fill(1300).await;
    stream.cost();
    assert_eq!(stream.runs(2000..2100).await, 100);
    let [requests, bytes] = stream.cost().map(|sum| sum / 100);
    assert!(requests <= 10 && bytes <= 70_000, "a run takes {requests} requests and {bytes} bytes");
    assert_eq!(stream.runs((0..1300).step_by(13).chain(2000..2100)).await, 0);
}

#[tokio::test]
async fn a_start_does_not_rely_on_a_check_that_other_callers_have_outdated() {
    let stream = Stream::new("job");
    stream.fill(1100).await;
    // Others first run the key itself, until it has left the companion. The second time, they only change the index.
    for (key, others, is_skipped) in [(2000, 2000..2120, true), (3000, 0..0, false)] {
        let attempt = stream.job(key).attempt().unwrap();
        assert!(attempt.settled_by().await.unwrap().is_none());
        assert_eq!(stream.runs(others.clone()).await, others.len());
        for (attempt, is_skipped) in [(stream.job(5).attempt().unwrap(), true), (attempt, is_skipped)] {
            let guard = stream.hosts.client.mutex("job").unwrap().lock().await.unwrap();
            assert_eq!(matches!(attempt.begin(&guard).await.unwrap(), Begin::Skipped(_)), is_skipped);
            guard.release().await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_start_that_is_recorded_late_counts_as_a_further_attempt_of_an_archived_key() {
    let (stream, name) = (Stream::new("job"), Name::new("job").unwrap());
    let limited = stream.job(9000).attempts(3);
    assert!(ran(&limited, Err(())).await && ran(&limited, Err(())).await);
    assert_eq!(stream.runs([9001]).await, 1);
    stream.run_as_0_8(0..KEYS_KEPT - 2).await;
    assert_eq!(stream.runs(1000..1060).await, 60);
    // The third start writes the companion. Its write of the main record arrives only after two later starts have done the same.
    let before = stream.store.read(&name).await.unwrap();
    assert!(ran(&limited, Err(())).await);
    let late = stream.store.read(&name).await.unwrap();
    assert!(stream.store.swap(&name, late.as_deref(), before.as_deref()).await.unwrap());
    for key in [2000, 2001] {
        assert_eq!(stream.runs([key]).await, 1);
        let written = stream.store.read(&name).await.unwrap();
        assert!(stream.store.swap(&name, written.as_deref(), before.as_deref()).await.unwrap());
    }
    assert!(stream.store.swap(&name, before.as_deref(), late.as_deref()).await.unwrap());
    let error = limited.run(|_| async { Ok::<_, ()>(()) }).await.unwrap_err();
    assert!(error.to_string().contains("3 of 3 attempts"), "{error}");
}

/// Old and new keys are called in any order. Starts die at any write, work fails, and old keys are removed in between.
#[tokio::test]
async fn a_short_companion_loses_no_result_and_no_attempt() {
    let (stream, mut random) = (Stream::new("job"), StdRng::seed_from_u64(1));
    let Hosts { client, wall } = &stream.hosts;
    stream.fill(1100).await;
    wall.0.store(EPOCH + 2 * DAY, SeqCst);
    // For each key, how often it has started, and whether a success is recorded.
    let mut model = [(0, false); 200];
    let mut call = async |key: usize, swaps: i64, succeeds: bool| {
        let (starts, is_done) = &mut model[key];
        let (may_start, mut has_started) = (!*is_done && *starts < 3, false);
        stream.store.swaps_left.store(swaps, SeqCst);
        let job = stream.job(5000 + key).attempts(3);
        let ran = job.run(|_| {
            has_started = true;
            std::future::ready(if succeeds { Ok(()) } else { Err(()) })
        });
        let ran = ran.await;
        let has_died = swaps >= 0 && stream.store.swaps_left.load(SeqCst) < 0;
        stream.store.swaps_left.store(-1, SeqCst);
        assert!(
            has_started == may_start || has_died && may_start,
            "key {key} after {starts} starts: {ran:?}"
        );
        assert_eq!(matches!(ran, Ok(Ran::Elsewhere(_))), *is_done, "key {key}: {ran:?}");
        *starts += usize::from(has_started);
        *is_done |= has_started && succeeds && !has_died;
    };
    for round in 0..4 {
        let removal = async {
            let listed = client.old_jobs(&Name::new("job").unwrap(), Duration::from_millis(DAY)).await;
            client.old_keys(&listed.unwrap().remove(0).unwrap(), round == 2).await.unwrap()
        };
        assert_eq!(removal.await, if round > 2 { 0 } else { 1100 - usize::from(round == 0) });
        for _ in 0..150 {
            call(random.random_range(0..200), random.random_range(-6..11), random.random_bool(0.4)).await;
        }
    }
    for key in 0..200 {
        call(key, -1, true).await;
    }
}

#[tokio::test]
async fn every_writer_keeps_the_fields_of_a_later_release() {
    let stream = Stream::new("job");
    let Hosts { client, wall } = &stream.hosts;
    let later = json!({ "list": [u64::MAX, null], "text": "é" });
    // Adds a field to each record, and to the last run of the main record.
    let extend = async || {
        for (name, old) in stream.records().await {
            let mut record: Value = serde_json::from_str(&old).unwrap();
            record["later"] = later.clone();
            if name.as_str() == "job" {
                record["runs"].as_array_mut().unwrap().last_mut().unwrap()["later"] = later.clone();
            }
            assert!(stream.store.swap(&name, Some(&old), Some(&record.to_string())).await.unwrap());
        }
    };
    stream.fill(1100).await;
    wall.0.store(EPOCH + 2 * DAY, SeqCst);
    assert_eq!(stream.runs(2000..2090).await, 90);
    let (guard, started) = start(client, &stream.job(3000)).await;
    extend().await;
    let before = stream.records().await;
    started.finish(End::Succeeded).await.unwrap();
    guard.release().await.unwrap();
    assert_eq!(stream.runs(4000..4040).await, 40);
    let listed = client.old_jobs(&Name::new("job").unwrap(), Duration::from_millis(DAY)).await;
    assert_eq!(client.old_keys(&listed.unwrap().remove(0).unwrap(), true).await.unwrap(), 1100);
    let after = stream.records().await;
    assert_eq!(after.len(), before.len());
    for ((name, old), (_, new)) in before.iter().zip(&after) {
        let record: Value = serde_json::from_str(new).unwrap();
        assert!(old != new && record["later"] == later, "{name}: {new}");
    }
    let main: Value = serde_json::from_str(&after[0].1).unwrap();
    let run = main["runs"].as_array().unwrap().iter().find(|run| run["key"] == "3000").unwrap();
    assert!(run["later"] == later && run["end"] == "succeeded", "{run}");
}

#[tokio::test]
async fn unknown_fields_give_way_only_if_the_record_would_be_too_long() {
    let (stream, name) = (Stream::new("job"), Name::new("job").unwrap());
    let long = "x".repeat(leasehold_core::job::RECORD_BYTES_MAX - 1000);
    let run = json!({ "owner": "later", "token": 1, "start_ms": EPOCH, "key": "0", "end": "succeeded", "long": long });
    let record = json!({ "version": 1, "runs": [run], "short": 7 }).to_string();
    assert!(stream.store.swap(&name, None, Some(&record)).await.unwrap());
    for (keys, has_long) in [(1..3, true), (3..15, false)] {
        assert_eq!(stream.runs(keys.clone()).await, keys.len());
        let record = stream.store.read(&name).await.unwrap().unwrap();
        assert!(record.contains(&long) == has_long && record.contains(r#""short":7"#));
    }
    assert_eq!(stream.runs(0..15).await, 0);
}

#[tokio::test]
#[ignore = "long: runs 1,100 keys with a full companion"]
async fn runs_under_one_lease_are_archived() {
    let stream = Stream::new("job");
    stream.run_as_0_8(0..KEYS_KEPT).await;
    let guard = stream.hosts.client.mutex("job").unwrap().lock().await.unwrap();
    for key in 1000..2100 {
        let Ok(Begin::Started(run)) = stream.job(key).attempt().unwrap().begin(&guard).await else {
            panic!()
        };
        run.finish(End::Succeeded).await.unwrap();
    }
    guard.release().await.unwrap();
    assert_eq!(stream.runs(3000..3003).await, 3);
    assert_eq!(stream.runs((0..2100).step_by(7)).await, 0);
}

#[tokio::test]
async fn keys_survive_the_runs_of_release_0_8_and_are_void_once_it_forgets_the_job() {
    let stream = Stream::new("job");
    stream.fill(1100).await;
    stream.run_as_0_8(2000..3500).await;
    assert_eq!(stream.runs([0, 1050, 3499]).await, 0);
    stream.forget_as_0_8().await;
    assert_eq!(stream.runs([0]).await, 1);
    stream.run_as_0_8(4000..5500).await;
    assert_eq!((stream.runs(1..20).await, stream.runs(4500..4520).await), (19, 0));
}

#[tokio::test]
async fn a_lost_archive_is_reported_once() {
    let stream = Stream::new("job");
    stream.fill(1010).await;
    let (index, record) = &stream.records().await[2];
    assert!(stream.store.swap(index, Some(record), None).await.unwrap());
    for (key, warns) in [(2000, true), (2001, false)] {
        assert_eq!(stream.hosts.warnings(&stream.job(key), EPOCH).await.unwrap().contains("are gone"), warns);
    }
}

#[tokio::test]
async fn a_listing_passes_over_the_archive_and_forgetting_removes_it_even_if_damaged() {
    for damaged in [None, Some(2), Some(3)] {
        let stream = Stream::new("job");
        stream.fill(1100).await;
        let (mut query, mut names) = (Query { limit: 3, ..Query::default() }, Vec::new());
        stream.cost();
        loop {
            let page = stream.hosts.client.jobs(query.clone(), Some(&ListingHandle::new())).await.unwrap();
            names.extend(page.jobs.into_iter().map(|(name, _)| name.to_string()));
            let Some(next) = page.next else { break };
            query.after = Some(next);
        }
        assert_eq!((names, stream.cost()[0]), (vec!["job".to_owned()], 2));
        let records = stream.records().await;
        assert!(records.iter().all(|(name, _)| name.primary() == "job"), "all records have the job's route");
        if let Some((name, record)) = damaged.map(|nth| &records[nth]) {
            assert!(stream.store.swap(name, Some(record), Some("?")).await.unwrap());
        }
        assert!(stream.job(0).forget().await.unwrap());
        assert_eq!(stream.records().await, []);
    }
}

#[tokio::test]
async fn old_keys_are_removed_while_the_job_runs_and_an_old_job_loses_its_archive() {
    let stream = Stream::new("job");
    let Hosts { client, wall } = &stream.hosts;
    let old = async || {
        let listed = client.old_jobs(&Name::new("job").unwrap(), Duration::from_millis(DAY)).await;
        listed.unwrap().remove(0).unwrap()
    };
    stream.fill(1500).await;
    wall.0.store(EPOCH + DAY + HOUR, SeqCst);
    assert_eq!(stream.runs(2000..2005).await, 5);
    let (guard, started) = start(client, &stream.job(2005)).await;
    let job = old().await;
    assert!(job.is_in_use);
    for (removes, count) in [(false, 1500), (true, 1500), (false, 0)] {
        assert_eq!(client.old_keys(&job, removes).await.unwrap(), count);
    }
    started.finish(End::Succeeded).await.unwrap();
    guard.release().await.unwrap();
    assert_eq!((stream.runs([0, 700, 1499]).await, stream.runs(2000..2006).await), (3, 0));
    wall.0.store(EPOCH + 3 * DAY, SeqCst);
    assert!(client.forget_old_job(&old().await).await.unwrap());
    assert_eq!(stream.records().await, []);
}

#[tokio::test]
#[ignore = "long: runs 10,000 keys"]
async fn the_cost_of_a_call_does_not_grow_with_the_keys() {
    let keys = std::env::var("LEASEHOLD_TEST_KEYS").map_or(10_000, |keys| keys.parse().unwrap());
    let (stream, mut done) = (Stream::new("job"), 0);
    for end in [1000, 2000, 10_000, 100_000].into_iter().filter(|end| *end <= keys) {
        assert_eq!(stream.runs(done..end - 100).await, end - 100 - done);
        let mut costs = Vec::new();
        for key in end - 100..end {
            stream.cost();
            assert_eq!(stream.runs([key]).await, 1);
            costs.push(stream.cost());
        }
        assert_eq!(stream.runs([0]).await, 0);
        let (skip, records) = (stream.cost(), stream.records().await.len());
        costs.sort_unstable();
        let figures = format!(
            "{end} keys in {records} records: median {:?}, most {:?}, skip {skip:?}",
            costs[50], costs[99]
        );
        let [requests, bytes] = [0, 1].map(|nth| costs.iter().map(|cost| cost[nth]).sum::<u64>() / 100);
        let figures = format!("{figures}, mean {:?}", [requests, bytes]);
        assert!(requests <= 14 && bytes <= if end > KEYS_KEPT { 120_000 } else { 250_000 }, "{figures}");
        std::io::Write::write_all(&mut std::io::stderr(), format!("{figures}\n").as_bytes()).unwrap();
        done = end;
    }
    assert_eq!(stream.runs(0..done).await, 0);
}
