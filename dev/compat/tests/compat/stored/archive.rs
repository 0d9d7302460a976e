//! The archives of keys that 0.9 stored. The keys `kept-N`, `failed` and `final` ran first, and are only in the pages. The
//! release then ran and forgot many keys `old-N`, so only the mark in `warned_ms` says that each job has an archive.

use leasehold::job::{Calendar, Ran};
use leasehold::{Client, ErrorKind, Job, Query};
use leasehold_testkit::TempDir;

use super::engines::{UPTIME, stopped};
use super::{copy, expected};

async fn open(directory: &TempDir) -> Client {
    let url = format!("sqlite:{}", directory.path().join("locks.db").display());
    let engine = leasehold::open_on(&url, stopped(UPTIME)).await.unwrap();
    Client::builder_dyn(engine).env(stopped(UPTIME)).spawn().unwrap()
}

/// Calls the job, and returns whether it ran.
async fn runs(job: Job) -> bool {
    match job.run(async |_| Ok::<(), ()>(())).await.unwrap() {
        Ran::Here { unrecorded: None, .. } => true,
        Ran::Elsewhere(_) => false,
        other => panic!("{other:?}"),
    }
}

/// The name of each job, with its number of keys `kept-N`. One name is so long that those of its further records are hashed.
fn jobs() -> Vec<(String, u64)> {
    let recorded = expected("sqlite-archive");
    let kept = recorded["kept"].as_object().unwrap();
    kept.iter().map(|(name, count)| (name.clone(), count.as_u64().unwrap())).collect()
}

#[tokio::test]
async fn archived_keys_keep_their_outcomes_and_attempts() {
    let directory = copy("sqlite-archive");
    let client = open(&directory).await;
    for (name, kept) in jobs() {
        let keyed = |key: &str| client.job(&name).unwrap().once_for(key);
        // The second round follows a start, which has rewritten the companion and the index.
        for forgotten in ["old-0", "old-1000"] {
            for key in (0..kept).map(|nth| format!("kept-{nth}")).chain(["final".into(), "last".into()]) {
                assert!(!runs(keyed(&key)).await, "`{name}` has repeated `{key}`");
            }
            assert!(runs(keyed(forgotten)).await, "`{name}` has forgotten `{forgotten}`");
        }
        // The long name leaves no room for a limit on attempts.
        if name == "import" {
            let limited = keyed("failed").attempts(2).run(async |_| Ok::<(), ()>(())).await;
            assert_eq!(limited.unwrap_err().kind(), ErrorKind::Refused, "it has failed twice");
        }
        assert!(runs(keyed("failed")).await, "`{name}` has not retried its failed key");
    }
}

#[tokio::test]
async fn the_mark_of_an_archive_keeps_the_note_of_a_warning() {
    let directory = copy("sqlite-archive");
    let calendar = Calendar::new("0 0 3 ? 2 1#5", Some("UTC")).unwrap();
    let late = open(&directory).await.job("import").unwrap().schedule(calendar).attempt().unwrap();
    let settled = late.settled_by().await.unwrap().expect("it has succeeded");
    assert_eq!(late.skip_warning(Some(&settled)).await, None, "the release has warned of a late call");
}

#[tokio::test]
async fn an_archive_is_not_listed_and_is_forgotten_with_its_job() {
    let directory = copy("sqlite-archive");
    let (client, all) = (open(&directory).await, Query { limit: 100, ..Query::default() });
    let listed = client.jobs(all.clone(), None).await.unwrap().jobs;
    let names: Vec<_> = jobs().into_iter().map(|(name, _)| name).collect();
    assert_eq!(listed.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), names);
    for name in names {
        assert!(client.job(&name).unwrap().forget().await.unwrap(), "{name}");
    }
    let url = format!("sqlite:{}", directory.path().join("locks.db").display());
    let engine = leasehold::open_on(&url, stopped(UPTIME)).await.unwrap();
    assert_eq!(engine.jobs().unwrap().list(&all, None).await.unwrap().records, []);
}

/// 0.10 has run the keys `key-0` to `key-1079`, and `failed` twice.
#[tokio::test]
async fn a_short_companion_and_its_archive_have_all_keys() {
    let directory = copy("sqlite-short-companion");
    let job = open(&directory).await.job("import").unwrap();
    for key in ["new-0", "new-1"] {
        for nth in (0..1000).step_by(37).chain(1000..1080) {
            assert!(!runs(job.clone().once_for(&format!("key-{nth}"))).await, "key {nth} has run again");
        }
        assert!(runs(job.clone().once_for(key)).await);
    }
    let limited = job.once_for("failed").attempts(2).run(async |_| Ok::<(), ()>(())).await;
    assert_eq!(limited.unwrap_err().kind(), ErrorKind::Refused, "it has failed twice");
}
