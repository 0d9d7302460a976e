//! `jobs`: a record for each name, changed by compare-and-set. An engine without records must refuse jobs.

use std::sync::Arc;

use futures_util::future::{ready, try_join_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use leasehold::job::{End, JobStore, KEYS_KEPT, RECORD_BYTES_MAX, Ran, Run};
use leasehold::{Client, ErrorKind, ListingHandle, NAME_BYTES_MAX, Name, Query};
use serde_json::json;

use crate::broken::{jobs, with};
use crate::probe::LONG;
use crate::setup::Setup;
use crate::stack::with_option;
use crate::test::{Test, is_embedded, test};
use crate::verdict::{Failure, Verdict, ensure};

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("jobs", a_swap_applies_only_to_the_expected_record)
            .catches("deletes any record", with::<jobs::DeletesAnyRecord>)
            .catches("creates a record twice", with::<jobs::CreatesTwice>)
            .catches("truncates the record", with::<jobs::Truncates>),
        test!("jobs", one_of_several_clients_wins_a_race)
            .catches("compares and writes in two steps", with::<jobs::NotAtomic>),
        test!("jobs", any_name_has_its_own_record_and_is_listed_in_pages)
            .catches("ignores trailing spaces", with::<jobs::IgnoresPadding>)
            .catches("lists only one page", with::<jobs::OnePage>)
            .catches("takes the prefix for a pattern", with::<jobs::PrefixIsPattern>),
        test!("jobs", records_and_locks_are_separate)
            .catches("holds the lock for a record", with::<jobs::HoldsTheLock>)
            .catches("removes the record with the lock", with::<jobs::EndsWithTheLock>),
        test!("jobs", a_job_runs_once_or_is_refused)
            .catches("removes the record with the lock", with::<jobs::EndsWithTheLock>),
        test!("jobs", a_job_remembers_more_keys_than_its_companion_holds)
            .catches("removes the record with the lock", with::<jobs::EndsWithTheLock>),
        test!("jobs", thousands_of_records_are_listed)
            .on(&["consul", "dynamodb", "etcd", "redis", "sqlite", "zookeeper"])
            .long(),
    ]
}

/// The job records, as one client reaches them.
struct Store<'a> {
    setup: &'a Setup,
    jobs: Arc<dyn JobStore>,
}

impl<'a> Store<'a> {
    /// `None` if the engine has no records.
    async fn open(setup: &'a Setup) -> Verdict<Option<Self>> {
        // Without late copies of requests, because one could create a record again that a test has deleted.
        Ok(setup.probe().await?.engine.jobs().map(|jobs| Self { setup, jobs }))
    }

    async fn read(&self, name: &Name) -> Verdict<Option<String>> {
        self.setup.ask(async || self.jobs.read(name).await).await
    }

    async fn swap(&self, name: &Name, expected: Option<&str>, new: Option<&str>) -> Verdict<bool> {
        self.setup.ask(async || self.jobs.swap(name, expected, new).await).await
    }

    /// A swap that must be applied. One that is repeated after a fault may report `false`.
    async fn store(&self, name: &Name, expected: Option<&str>, new: Option<&str>) -> Verdict {
        let swapped = self.swap(name, expected, new).await?;
        ensure!(
            swapped || self.setup.stack.has_faults(),
            "a swap of the expected record of {name:?} is refused"
        );
        Ok(())
    }

    /// The records of all pages. They must be the same with and without a [`ListingHandle`].
    async fn list(&self, query: Query) -> Verdict<Vec<(Name, String)>> {
        let handle = ListingHandle::new();
        let (mut listed, mut listed_with_handle) = (Vec::new(), Vec::new());
        for (all, has_handle) in [(&mut listed, false), (&mut listed_with_handle, true)] {
            let mut query = query.clone();
            loop {
                let read = async || self.jobs.list(&query, has_handle.then_some(&handle)).await;
                let page = self.setup.ask(read).await?;
                ensure!(
                    page.records.len() <= query.limit,
                    "{query:?} returns {} records",
                    page.records.len()
                );
                all.extend(page.records);
                let Some(next) = page.next else { break };
                ensure!(Some(&next) > query.after.as_ref(), "the page of {query:?} ends at {next:?}");
                query.after = Some(next);
            }
        }
        ensure!(
            listed == listed_with_handle,
            "{query:?} lists {} records, but {} with a handle",
            listed.len(),
            listed_with_handle.len()
        );
        Ok(listed)
    }
}

fn query(setup: &Setup, prefix: &str, limit: usize) -> Query {
    Query { prefix: setup.name(prefix), after: None, limit }
}

async fn a_swap_applies_only_to_the_expected_record(setup: Setup) -> Verdict {
    let (Some(one), Some(two)) = (Store::open(&setup).await?, Store::open(&setup).await?) else {
        return Ok(());
    };
    let name = Name::new(&setup.name("job"))?;
    let text = "ä 🔒 '\"\\ %s $1 {}";
    let longest = format!("{text}{}", "x".repeat(RECORD_BYTES_MAX - text.len()));
    let mut current = None;
    for new in [None, Some("a"), Some("a"), Some(text), Some(&longest), None, Some("a"), None] {
        one.store(&name, current, new).await?;
        current = new;
        let bytes = new.map(str::len);
        ensure!(
            two.read(&name).await?.as_deref() == new,
            "another client does not read the record of {bytes:?} bytes"
        );
        for stale in [None, Some("A"), Some("a ")].into_iter().filter(|stale| *stale != current) {
            for new in [Some("b"), None] {
                ensure!(!two.swap(&name, stale, new).await?, "a swap from {stale:?} to {new:?} is accepted");
            }
        }
        ensure!(one.read(&name).await?.as_deref() == new, "a refused swap has changed the record");
    }
    ensure!(one.list(query(&setup, "", 10)).await?.is_empty(), "a deleted record is listed");
    Ok(())
}

async fn one_of_several_clients_wins_a_race(setup: Setup) -> Verdict {
    let (Some(one), Some(two)) = (Store::open(&setup).await?, Store::open(&setup).await?) else {
        return Ok(());
    };
    let (name, mut current) = (Name::new(&setup.name("job"))?, None::<String>);
    // The rounds create, replace and delete the record in turn.
    for round in 0..9 {
        let values = [0, 1, 2, 3].map(|nth| (round % 3 < 2).then(|| format!("{round}.{nth}")));
        let swaps = [&one, &two, &one, &two].into_iter().zip(&values);
        let won =
            try_join_all(swaps.map(|(store, new)| store.swap(&name, current.as_deref(), new.as_deref())))
                .await?;
        let winners: Vec<_> =
            values.iter().zip(won).filter_map(|(value, won)| won.then_some(value)).collect();
        current = two.read(&name).await?;
        ensure!(values.contains(&current), "a race of {values:?} has left {current:?}");
        ensure!(
            winners == [&current] || winners.is_empty() && setup.stack.has_faults(),
            "{winners:?} have won a race that has left {current:?}"
        );
    }
    Ok(())
}

async fn any_name_has_its_own_record_and_is_listed_in_pages(setup: Setup) -> Verdict {
    let Some(store) = Store::open(&setup).await? else { return Ok(()) };
    let room = NAME_BYTES_MAX - setup.name("").len();
    let longest = ["/".repeat(room), "%".repeat(room), "🔒".repeat(room / 4)];
    #[rustfmt::skip]
    let odd = [
        "a", "A", "a ", "a/", "a/b", "a//b", "a.b", "a0", "a%", "a%2Fb", "a_", "a*", "a[b]?", "a\\", "a#b&c=+", "..", "a/../b",
        "a/.lock", "a/.leasehold/1f", "{a}", "'\"; --", "é", "e\u{301}", "\u{ffff}", "\u{10ffff}",
    ];
    let mut records = Vec::new();
    for (nth, name) in odd.into_iter().chain(longest.iter().map(String::as_str)).enumerate() {
        records.push((Name::new(&setup.name(name))?, nth.to_string()));
    }
    records.sort();
    for (name, record) in &records {
        store.store(name, None, Some(record)).await?;
    }
    for (name, record) in &records {
        ensure!(
            store.read(name).await?.as_ref() == Some(record),
            "{name:?} has another record than was stored"
        );
    }
    let mut queries = vec![query(&setup, "", 5), query(&setup, "", usize::MAX), query(&setup, "a/b", 1)];
    queries.extend(["a", "a/", "a%", "a_", "a*", "a\\", "/", "none"].map(|prefix| query(&setup, prefix, 7)));
    for after in ["A", "a/a", "b"] {
        queries.push(Query { after: Some(Name::new(&setup.name(after))?), ..query(&setup, "a", 100) });
    }
    for query in queries {
        let matches =
            |name: &Name| name.as_str().starts_with(&query.prefix) && Some(name) > query.after.as_ref();
        let listed = store.list(query.clone()).await?;
        ensure!(
            listed.iter().eq(records.iter().filter(|(name, _)| matches(name))),
            "{query:?} lists {listed:?}"
        );
    }
    for (name, record) in &records {
        store.store(name, Some(record), None).await?;
    }
    Ok(())
}

async fn records_and_locks_are_separate(setup: Setup) -> Verdict {
    let Some(store) = Store::open(&setup).await? else { return Ok(()) };
    let probe = setup.probe().await?;
    let (claim, other) = (probe.claim("job", LONG), probe.claim("only a lock", LONG));
    store.store(&claim.name, None, Some("before")).await?;
    ensure!(probe.queues().await?.is_empty(), "a record is listed as a lock");
    for claim in [&claim, &other] {
        probe.join(claim).await?.held()?;
    }
    store.store(&claim.name, Some("before"), Some("during")).await?;
    probe.refresh(&claim).await?.held()?;
    probe.leave(&claim).await?;
    let listed = store.list(query(&setup, "", 10)).await?;
    ensure!(listed == [(claim.name.clone(), "during".to_owned())], "the records are {listed:?}");
    probe.leave(&other).await?;
    store.store(&claim.name, Some("during"), None).await
}

async fn a_job_runs_once_or_is_refused(setup: Setup) -> Verdict {
    let mut jobs = Vec::new();
    for _ in 0..3 {
        let client = Client::builder_dyn(setup.probe().await?.engine).ttl(setup.ttl()).spawn()?;
        jobs.push(client.job(&setup.name("job"))?.once_for("today"));
    }
    let fail = jobs[0].run(|_| ready(Err::<(), _>("failed"))).await;
    if Store::open(&setup).await?.is_none() {
        let may_lack = setup.info.own_queues || setup.info.majority || setup.stack.is_record();
        ensure!(may_lack, "an engine with storage has no job records");
        ensure!(
            fail.is_err_and(|error| error.kind() == ErrorKind::Unsupported),
            "a job runs without a record"
        );
        return Ok(());
    }
    ensure!(matches!(fail?, Ran::Here { unrecorded: None, .. }), "the first call does not run the job");
    let calls = jobs.iter().map(|job| job.run(|lease| ready(Ok::<_, ()>(lease.token()))));
    let mut tokens = Vec::new();
    for ran in setup.within("all calls of the job end", try_join_all(calls)).await?? {
        if let Ran::Here { output, .. } = ran {
            tokens.extend(output);
        }
    }
    let [token] = tokens[..] else {
        return Err(Failure::Violation(format!("the job ran with the tokens {tokens:?}")));
    };
    let history = setup.ask(async || jobs[1].history().await).await?;
    let ends: Vec<_> = history.runs().iter().map(Run::end).collect();
    ensure!(ends == [Some(End::Failed), Some(End::Succeeded)], "the history is {history:?}");
    ensure!(history.runs()[1].token() == token, "the run with the token {token} is recorded as {history:?}");
    ensure!(jobs[2].forget().await?, "there is no record to forget");
    ensure!(
        setup.ask(async || jobs[0].history().await).await?.runs().is_empty(),
        "a forgotten job has a history"
    );
    Ok(())
}

async fn a_job_remembers_more_keys_than_its_companion_holds(setup: Setup) -> Verdict {
    let Some(store) = Store::open(&setup).await? else { return Ok(()) };
    let client = Client::builder_dyn(setup.probe().await?.engine).ttl(setup.ttl()).spawn()?;
    let name = Name::new(&setup.name("job"))?;
    // A full companion. Its oldest key is `a`, whose hash this is.
    let keys: Vec<_> = (0..KEYS_KEPT as u64)
        .map(|nth| format!("{:016x}{:014x}0000000090011", 0xd24e_c4f1_a98c_6e5b + nth, 1))
        .collect();
    let runs = json!([{ "owner": "old", "token": 1, "start_ms": 9000, "end": "succeeded" }]);
    for (name, record) in [
        (name.clone(), json!({ "version": 1, "runs": runs })),
        (Name::new(&format!("{name}#leasehold-job"))?, json!({ "version": 1, "runs": runs, "keys": keys })),
    ] {
        store.store(&name, None, Some(&record.to_string())).await?;
    }
    let job = client.job(name.as_str())?;
    for (key, is_new) in [("b", true), ("c", true), ("a", false), ("b", false)] {
        let ran = job.clone().once_for(key).run(|_| ready(Ok::<_, ()>(()))).await?;
        ensure!(matches!(ran, Ran::Here { .. }) == is_new, "the call for the key `{key}` ends as {ran:?}");
    }
    let listed = setup.ask(async || client.jobs(query(&setup, "", 100), None).await).await?.jobs;
    ensure!(matches!(&listed[..], [(job, _)] if *job == name), "{} jobs are listed", listed.len());
    job.forget().await?;
    let left = store.list(query(&setup, "", 100)).await?;
    ensure!(left.is_empty(), "{} records are left of a forgotten job", left.len());
    Ok(())
}

/// 3,000 jobs with the longest names, of which the first 300 have the longest records.
async fn thousands_of_records_are_listed(setup: Setup) -> Verdict {
    let url =
        if is_embedded(&setup.info) { setup.url.clone() } else { with_option(&setup.url, "timeout=60s") };
    let probe = setup.probe_at(&url).await?;
    let jobs =
        probe.engine.jobs().ok_or_else(|| Failure::Violation("the engine has no job records".into()))?;
    let (store, mut records) = (Store { setup: &setup, jobs }, Vec::new());
    for nth in 0..3000 {
        let name = format!("{:%<NAME_BYTES_MAX$}", setup.name(&format!("{nth:04}")));
        records.push((
            Name::new(&name)?,
            if nth < 300 { "\"".repeat(RECORD_BYTES_MAX) } else { nth.to_string() },
        ));
    }
    let creations = stream::iter(&records).map(|(name, record)| store.store(name, None, Some(record)));
    creations.buffer_unordered(4).try_collect::<()>().await?;
    let listed = store.list(query(&setup, "", 2000)).await?;
    ensure!(listed == records, "{} records are listed", listed.len());
    let locks = probe.engine.inspect(Query { limit: 10, ..Query::default() }, None).await?.queues;
    ensure!(locks.is_empty(), "records are listed as locks: {locks:?}");
    Ok(())
}
