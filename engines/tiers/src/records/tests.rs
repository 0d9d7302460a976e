//! Tests of job records through the router, and of moves with a fault injected into each request in turn.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::engine::Swap;
use leasehold_core::job::Ran;
use leasehold_core::{Client, Engine, Env, ErrorKind, ListingHandle, Name, Query, Result};

use super::faults::{Fault, Process};
use crate::tests::{Servers, client, config, moving, route, token};
use crate::{Connector, Phase, RouteConfig, RouteMove};

/// Tries to run the job once for `key`, and returns whether this call ran it.
async fn runs(client: &Client, name: &str, key: &str) -> bool {
    match client.job(name).unwrap().once_for(key).run(|_| ready(Ok::<_, ()>(()))).await.unwrap() {
        Ran::Here { unrecorded: Some(error), .. } => panic!("{error}"),
        Ran::Here { .. } => true,
        Ran::Elsewhere(_) | Ran::Busy => false,
    }
}

/// The keys of the job's successful runs.
async fn history(client: &Client, name: &str) -> Vec<String> {
    let history = client.job(name).unwrap().history().await.unwrap();
    assert!(history.runs().iter().all(|run| run.is_success()), "{history:?}");
    history.runs().iter().filter_map(|run| run.key().map(str::to_owned)).collect()
}

async fn forget(client: &Client, name: &str) {
    assert!(client.job(name).unwrap().forget().await.unwrap(), "{name}");
}

async fn listed(client: &Client) -> Result<Vec<String>> {
    let (mut query, mut names) = (Query { limit: 2, ..Query::default() }, Vec::new());
    loop {
        let page = client.jobs(query.clone(), None).await?;
        names.extend(page.jobs.iter().map(|(name, _)| name.to_string()));
        let Some(next) = page.next else { return Ok(names) };
        query.after = Some(next);
    }
}

async fn cut_over(connector: Arc<dyn Connector>, route: RouteConfig) -> Result<()> {
    RouteMove::all(&config([route]), connector, Env::system())?[0].cut_over().await
}

async fn stop(client: Client) {
    client.shutdown(Duration::from_secs(30)).await.unwrap();
}

fn plain(servers: &Servers, url: &str) -> Client {
    Client::new(servers.get(url)).unwrap()
}

#[tokio::test]
async fn a_record_uses_its_locks_shard_and_is_listed_once() {
    let servers = Arc::<Servers>::default();
    let (client, names) = (servers.client([route("**", "a,b,c")]), ["0", "1", "2", "3", "4", "5", "6"]);
    for name in names {
        assert!(runs(&client, name, "routed").await);
        let shard =
            config([route("**", "a,b,c")]).locate(&Name::new(name).unwrap()).unwrap().engine.to_owned();
        for url in ["a", "b", "c"] {
            assert_eq!(runs(&plain(&servers, url), name, "routed").await, url != shard);
        }
    }
    assert_eq!(listed(&client).await.unwrap(), names);
    assert!(client.job("0").unwrap().warning().await.unwrap().unwrap().contains(": the engine `memory`"));
    forget(&client, "0").await;
    assert_eq!(listed(&client).await.unwrap(), names[1..]);
}

#[tokio::test]
async fn a_listing_has_the_records_that_a_cut_over_copies_between_its_pages() {
    let (servers, names) = (Arc::<Servers>::default(), ["0", "1", "x/job"]);
    let process = Arc::new(Process::new(&servers, Fault::Fail));
    let routed = client(process, [moving("x/**", "a", Phase::Both, "b"), route("**", "b")]);
    for name in names {
        assert!(runs(&routed, name, "1").await);
    }
    let (handle, query) = (ListingHandle::new(), Query { limit: 1, ..Query::default() });
    let after = routed.jobs(query.clone(), Some(&handle)).await.unwrap().next;
    cut_over(servers.clone(), moving("x/**", "a", Phase::Both, "b")).await.unwrap();
    let rest = routed.jobs(Query { after, limit: 9, ..query }, Some(&handle)).await.unwrap().jobs;
    assert_eq!(rest.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), names[1..]);
}

#[tokio::test]
async fn a_listing_has_the_holds_that_a_cut_over_copies_between_its_pages() {
    let (servers, hour) = (Arc::<Servers>::default(), Duration::from_secs(3600));
    for (url, name) in [("b", "0"), ("b", "1"), ("a", "x/reserved")] {
        plain(&servers, url).mutex(name).unwrap().reserve(hour).await.unwrap().unwrap();
    }
    let routed = client(servers.clone(), [moving("x/**", "a", Phase::Both, "b"), route("**", "b")]);
    let (handle, query) = (ListingHandle::new(), Query { limit: 1, ..Query::default() });
    let after = routed.inspect_with(query.clone(), &handle).await.unwrap().next;
    cut_over(servers.clone(), moving("x/**", "a", Phase::Both, "b")).await.unwrap();
    let rest = routed.inspect_with(Query { after, limit: 9, ..query }, &handle).await.unwrap().queues;
    assert_eq!(rest.iter().map(|queue| queue.name.as_str()).collect::<Vec<_>>(), ["1", "x/reserved"]);
}

#[tokio::test]
async fn job_requests_fail_on_an_outdated_route() {
    let servers = Arc::<Servers>::default();
    assert!(runs(&plain(&servers, "a"), "x/job", "1").await);
    cut_over(servers.clone(), moving("x/**", "a", Phase::Both, "b")).await.unwrap();
    let stale = servers.client([route("x/**", "a")]);
    let job = stale.job("x/job").unwrap();
    for error in
        [job.history().await.unwrap_err(), job.forget().await.unwrap_err(), listed(&stale).await.unwrap_err()]
    {
        assert!(error.to_string().contains("out of date"), "{error}");
    }
    assert_eq!(listed(&servers.client([route("**", "a")])).await.unwrap(), [""; 0]);
}

#[tokio::test]
async fn jobs_cannot_use_or_move_to_an_engine_without_records() {
    let servers = Arc::<Servers>::default();
    let mut process = Process::new(&servers, Fault::Fail);
    process.without_jobs = "b";
    let process = Arc::new(process);
    let routed = client(process.clone(), [route("x/**", "a"), route("**", "b")]);
    assert!(runs(&routed, "x/job", "1").await);
    assert_eq!(routed.job("job").unwrap().history().await.unwrap_err().kind(), ErrorKind::Unsupported);
    assert_eq!(listed(&routed).await.unwrap(), ["x/job"]);

    let move_to_b = || cut_over(process.clone(), moving("x/**", "a", Phase::Both, "b"));
    assert!(move_to_b().await.unwrap_err().to_string().contains("has the job `x/job`"));
    forget(&routed, "x/job").await;
    stop(routed).await;
    move_to_b().await.unwrap();
    assert!(runs(&client(process, [moving("x/**", "b", Phase::New, "c")]), "x/job", "1").await);
}

#[tokio::test]
async fn moves_preserve_job_histories_and_removals_in_every_phase() {
    let (servers, names) = (Arc::<Servers>::default(), ["0", "1", "2", "3", "4", "5"]);
    let (mut previous, mut keys) = (servers.client([route("**", "a")]), Vec::new());
    for name in names {
        assert!(runs(&previous, &format!("idle/{name}"), "once").await);
    }
    for (from, to) in [("a", "b"), ("b", "a"), ("a", "a,b,c"), ("a,b,c", "b,c"), ("b,c", "a")] {
        let step = |phase| moving("**", from, phase, to);
        // The second step abandons the move, and the third begins it again.
        for step in
            [step(Phase::Both), route("**", from), step(Phase::Both), step(Phase::New), route("**", to)]
        {
            let (next, key) = (servers.client([step]), keys.len().to_string());
            let [first, second] = if keys.len() % 2 == 0 { [&previous, &next] } else { [&next, &previous] };
            keys.push(key.clone());
            for name in names {
                assert!(
                    runs(first, name, &key).await && !runs(second, name, &key).await,
                    "{from} to {to}: {name} {key}"
                );
                assert_eq!(history(second, name).await, keys);
                // This job has a record in every other step.
                let name = format!("toggled/{name}");
                if runs(second, &name, "once").await {
                    assert!(keys.len() % 2 == 1, "{from} to {to}: the record of {name} is lost");
                } else {
                    assert!(keys.len() % 2 == 0, "{from} to {to}: the record of {name} is back");
                    forget(second, &name).await;
                }
            }
            assert_eq!(listed(&next).await.unwrap().len(), names.len() * (2 + keys.len() % 2));
            stop(std::mem::replace(&mut previous, next)).await;
        }
    }
    for name in names {
        assert_eq!(history(&previous, &format!("idle/{name}")).await, ["once"]);
    }
}

#[tokio::test]
async fn moving_back_keeps_unrelated_records_and_restores_no_forgotten_job() {
    let servers = Arc::<Servers>::default();
    for (url, name) in [("a", "x/job"), ("a", "y/stays"), ("b", "x/foreign")] {
        assert!(runs(&plain(&servers, url), name, "1").await);
    }
    for _ in 0..2 {
        cut_over(servers.clone(), moving("x/**", "a", Phase::Both, "b")).await.unwrap();
        assert_eq!(listed(&plain(&servers, "b")).await.unwrap(), ["x/foreign", "x/job"]);
    }
    let moved = servers.client([route("x/**", "b")]);
    forget(&moved, "x/job").await;
    stop(moved).await;
    assert_eq!(history(&plain(&servers, "b"), "x/job").await, [""; 0]);
    cut_over(servers.clone(), moving("x/**", "b", Phase::Both, "a")).await.unwrap();
    assert_eq!(listed(&servers.client([route("**", "a")])).await.unwrap(), ["x/foreign", "y/stays"]);
}

/// Runs the jobs `0` to `3` once on the engine `a`, and starts a client in the phase `both` of a move from `a` to `to`.
async fn prepare(to: &str, fault: Fault) -> (Arc<Servers>, Process, Client, RouteConfig) {
    let (servers, step) = (Arc::<Servers>::default(), moving("**", "a", Phase::Both, to));
    for name in ["0", "1", "2", "3"] {
        assert!(runs(&plain(&servers, "a"), name, "before").await);
    }
    let process = Process::new(&servers, fault);
    let both = client(Arc::new(process.clone()), [step.clone()]);
    token(&both, "lock").await.unwrap();
    (servers, process, both, step)
}

/// Runs an existing job again, runs a new job, and removes the record of a third.
async fn work(client: &Client) {
    assert!(runs(client, "0", "during").await && runs(client, "new", "during").await);
    forget(client, "1").await;
}

async fn assert_moved(servers: &Arc<Servers>, to: &str, context: &str) {
    let moved = servers.client([route("**", to)]);
    assert_eq!(listed(&moved).await.unwrap(), ["0", "2", "3", "new"], "{context}");
    assert_eq!(history(&moved, "0").await, ["before", "during"], "{context}");
    assert_eq!(history(&moved, "new").await, ["during"], "{context}");
}

#[tokio::test]
async fn an_interrupted_cut_over_neither_loses_nor_restores_records() {
    for (to, fault, is_overtaken) in [
        ("b", Fault::Stall, false),
        ("b", Fault::Stall, true),
        ("b", Fault::Fail, false),
        ("a,b,c", Fault::Stall, false),
        ("a,b,c", Fault::Stall, true),
    ] {
        for nth in 0.. {
            let (servers, _, both, step) = prepare(to, fault).await;
            let operator = Process::new(&servers, fault);
            let first = async { drop(cut_over(Arc::new(operator.clone()), step.clone()).await) };
            let meanwhile = async {
                if is_overtaken {
                    cut_over(servers.clone(), step.clone()).await.unwrap();
                }
                work(&both).await;
            };
            let reached_fault = operator.inject_fault(nth, first, meanwhile).await;
            if fault == Fault::Fail {
                cut_over(servers.clone(), step).await.unwrap();
            }
            assert_moved(&servers, to, &format!("{to}, {fault:?} at {nth}, {is_overtaken}")).await;
            if !reached_fault {
                assert!(nth > 4);
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_stalled_write_is_repeated_after_the_cut_over() {
    for nth in 0.. {
        let (servers, process, both, step) = prepare("b", Fault::Stall).await;
        let meanwhile = async { cut_over(servers.clone(), step).await.unwrap() };
        let reached_fault = process.inject_fault(nth, work(&both), meanwhile).await;
        assert_moved(&servers, "b", &format!("at {nth}")).await;
        if !reached_fault {
            assert!(nth > 4);
            break;
        }
    }
}

#[tokio::test]
async fn a_half_failed_write_after_copying_reaches_the_new_engine() {
    // The number of requests before the new engine is marked as done: one retires the old engine, one lists its records, and
    // three copy each of the four records.
    const BEFORE_DONE: isize = 2 + 3 * 4;
    for nth in 0.. {
        let (servers, process, both, step) = prepare("b", Fault::Fail).await;
        let (operator, mut reached_fault) = (Process::new(&servers, Fault::Stall), false);
        let cutting = async { cut_over(Arc::new(operator.clone()), step).await.unwrap() };
        let meanwhile = async {
            assert_eq!(listed(&plain(&servers, "b")).await.unwrap().len(), 4);
            reached_fault = process.inject_fault(nth, work(&both), ready(())).await;
        };
        assert!(operator.inject_fault(BEFORE_DONE, cutting, meanwhile).await);
        assert_moved(&servers, "b", &format!("at {nth}")).await;
        if !reached_fault {
            break;
        }
    }
}

#[tokio::test]
async fn records_follow_a_cut_over_by_the_first_release() {
    let (servers, step) = (Arc::<Servers>::default(), || moving("**", "a", Phase::New, "b"));
    cut_over(servers.clone(), step()).await.unwrap();
    // Imitates a stored cut-over whose entry has no identities, and which has copied no job records.
    let (new, expected) = (servers.get("b"), servers.get("b").setting(None).await.unwrap());
    let without = expected.as_ref().unwrap().replace("\"identities\"", "\"unknown\"");
    new.setting(Some(Swap { expected, new: without })).await.unwrap();
    for name in ["called", "forgotten", "idle"] {
        assert!(runs(&plain(&servers, "a"), name, "1").await);
    }
    let client = servers.client([step()]);
    assert!(!runs(&client, "called", "1").await && runs(&client, "called", "2").await);
    forget(&client, "forgotten").await;
    cut_over(servers.clone(), step()).await.unwrap();
    assert_eq!(listed(&client).await.unwrap(), ["called", "idle"]);
    assert_eq!(history(&client, "called").await, ["1", "2"]);
}
