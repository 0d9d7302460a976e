//! Helpers for the tests of each engine's layout and rights for [`Engine::jobs`].

use leasehold_core::examine::Severity;
use leasehold_core::{Claim, Engine, Name, Query};

use crate::events::BOUND;
use crate::requests::{One, claim, listed, token};

/// Creates a job's record.
pub async fn create(engine: &dyn Engine, name: &str, record: &str) {
    assert!(
        engine.jobs().unwrap().swap(&Name::new(name).unwrap(), None, Some(record)).await.unwrap(),
        "{name}"
    );
}

/// The names and records of all jobs.
pub async fn records(engine: &dyn Engine) -> Vec<(String, String)> {
    let (mut query, mut all) = (Query { limit: 2000, ..Query::default() }, Vec::new());
    loop {
        let page = engine.jobs().unwrap().list(&query, None).await.unwrap();
        all.extend(page.records.into_iter().map(|(name, record)| (name.to_string(), record)));
        let Some(next) = page.next else { return all };
        query.after = Some(next);
    }
}

/// The engine's warning that it can lose records.
pub async fn warning(engine: &dyn Engine) -> Option<String> {
    engine.jobs().unwrap().warning(&Name::new("job").unwrap()).await.unwrap()
}

/// `one` and `apart` have empty lock spaces on the same servers. Names that resemble the engines' own keys are no exception.
pub async fn belong_to_the_lock_space(one: &impl Engine, apart: &impl Engine) {
    #[rustfmt::skip]
    let mut names = [
        ".", "..", "/", " ", "1f", "a/1f", "a", "%job", "%job/a", "%job:a", "%setting", "setting", "zookeeper", ".leasehold",
        ".leasehold-jobs/a", ".leasehold/setting", "a/.lock",
    ];
    names.sort_unstable();
    for name in names {
        create(one, name, name).await;
    }
    assert_eq!(records(apart).await, []);
    assert_eq!(one.setting(None).await.unwrap(), None);
    for engine in [one as &dyn Engine, apart] {
        let mut findings = engine.examine().await.unwrap();
        findings.retain(|finding| finding.check == "lock-space" && finding.severity >= Severity::Warning);
        assert!(findings.is_empty(), "{findings:?}");
    }
    assert_eq!((listed(one, 10).await, listed(apart, 10).await), (vec![], vec![]));
    for (name, id) in names.into_iter().zip(1..) {
        let claim = Claim { ttl: one.info().ttl_max.min(BOUND), ..claim(name, id) };
        token(&one.join_one(&claim).await);
        one.release(&claim).await;
    }
    create(apart, "a", "apart").await;
    assert_eq!(records(one).await, names.map(|name| (name.to_owned(), name.to_owned())));
}
