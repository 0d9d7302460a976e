//! Checks that the replicas of a lock service share their locks: one takes the trial lock, and each of the others must refuse it.

use std::sync::Arc;

use futures_util::future::join_all;
use leasehold::examine::{Finding, Severity};
use leasehold::url::EngineUrl;
use leasehold::{Client, Engine, Guard, IfFree, Mutex, Result};

use super::checkup::Checkup;
use super::trial;
use crate::output::one_line;

/// Examines the addresses in `url`, if it names several replicas of a lock service. `open` connects to a URL.
pub(super) async fn examine(
    checkup: &Checkup,
    url: &str,
    open: impl AsyncFn(&str) -> Result<Arc<dyn Engine>>,
) -> Result<Vec<Finding>> {
    let is_service = |url: &EngineUrl| leasehold::feature_of(url.scheme()) == Some("remote");
    let Some(parsed) = EngineUrl::parse(url).ok().filter(is_service) else { return Ok(Vec::new()) };
    let (_, hosts, _) = parsed.login_hosts_path("leasehold://HOST")?;
    if !hosts.contains(',') {
        return Ok(Vec::new());
    }
    let connected =
        join_all(hosts.split(',').map(async |host| (host, open(&url.replacen(hosts, host, 1)).await)));
    let (mut name, mut holder, mut findings) = (None, None::<(&str, Guard)>, Vec::new());
    for (host, engine) in connected.await {
        let tried = checkup.step(async {
            let engine = engine?;
            let ttl = trial::ttl(engine.info());
            let name = name.get_or_insert_with(|| trial::name(&checkup.env, engine.info())).as_str();
            let mutex = checkup.keep(Client::builder_dyn(engine).ttl(ttl).spawn()?).mutex(name)?;
            match &holder {
                None => holder = Some((host, trial::acquire(&mutex).await?)),
                Some((first, guard)) => findings.push(compare(first, guard, host, &mutex).await?),
            }
            Ok(())
        });
        if let Err(error) = tried.await {
            let message = format!(
                "it is unknown whether {host} shares its locks with the others: {}",
                one_line(&error.report())
            );
            findings.push(Finding::new(
                "replicas",
                Severity::Unknown,
                message,
                "run the doctor again when that replica works",
            ));
        }
    }
    Ok(findings)
}

/// Tries the lock at the replica `other`, while `guard` holds it through the replica `first`.
async fn compare(first: &str, guard: &Guard, other: &str, mutex: &Mutex) -> Result<Finding> {
    let second = mutex.try_lock().await.if_free()?;
    trial::check_valid(guard)?;
    let Some(second) = second else {
        return Ok(Finding::fine("replicas", format!("{other} refused a lock that {first} had granted")));
    };
    // The next replica may share this one's engine, so it must find the lock free there. If the release fails, the lock expires.
    drop(second.release().await);
    Ok(Finding::new(
        "replicas",
        Severity::Unsafe,
        format!(
            "{first} and {other} granted the same lock at the same time, so a failover gives a lock two holders"
        ),
        "start every replica with the same engine; the first line of a replica's log names its engine",
    ))
}
