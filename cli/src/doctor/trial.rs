//! The trial lock: one connection takes it, hands it over to another, and takes it again.
//!
//! Another doctor may use the same name at the same time, so no step assumes that the lock is free.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use leasehold::examine::{Finding, Severity};
use leasehold::observe::{Event, Observer, What};
use leasehold::{Client, Engine, EngineInfo, Env, Error, ErrorKind, Guard, IfFree, Mutex, Result, Token};
use tokio::sync::Notify;

use super::checkup::Checkup;

/// The start of every name that the doctor uses.
pub(super) const NAME: &str = "leasehold-doctor";
/// The TTL of the trial lock. It is shorter than the default `--timeout`, so that the lock of a killed `doctor` process expires
/// before the next `doctor` times out waiting for it.
const TTL: Duration = Duration::from_secs(20);

/// The result of a trial.
#[derive(Debug)]
pub(super) struct Trial {
    pub(super) findings: Vec<Finding>,
    /// The median time of a release. A release is measured because it writes, as a renewal does, and never waits for another
    /// holder. `None` if the trial ended early.
    pub(super) round_trip: Option<Duration>,
}

/// Signals that a client's claim is waiting.
#[derive(Debug, Default)]
struct Queued(Notify);

impl Observer for Queued {
    fn observe(&self, event: &Event<'_>) {
        if matches!(event.what, What::Queued { .. }) {
            self.0.notify_waiters();
        }
    }
}

/// The trial lock's name. If the engine keeps a record for each name, all `doctor` runs share one name, so that records do not pile
/// up. On a lock service that name gets a suffix, because the bearer token may allow only `NAME-*`.
pub(super) fn name(env: &Env, info: &EngineInfo) -> String {
    match (info.keeps_records, info.is_service) {
        (true, false) => NAME.to_owned(),
        (true, true) => format!("{NAME}-shared"),
        _ => format!("{NAME}-{:016x}", env.rng.next() >> 64),
    }
}

pub(super) fn ttl(info: &EngineInfo) -> Duration {
    TTL.max(info.ttl_min).min(info.ttl_max)
}

/// Runs the trial on two connections to one engine.
pub(super) async fn run(checkup: &Checkup, [first, second]: [Arc<dyn Engine>; 2]) -> Result<Trial> {
    let env = &checkup.env;
    let (name, ttl) = (name(env, first.info()), ttl(first.info()));
    let queued = Arc::new(Queued::default());
    let first = checkup.keep(Client::builder_dyn(first).ttl(ttl).spawn()?).mutex(&name)?;
    let second =
        checkup.keep(Client::builder_dyn(second).ttl(ttl).observer(queued.clone()).spawn()?).mutex(&name)?;

    let holder = acquire(&first).await?;
    if second.try_lock().await.if_free()?.is_some() {
        return two_holders(&holder);
    }
    let is_queued = queued.0.notified();
    let mut waiter = pin!(second.lock());
    tokio::select! {
        biased;
        guard = &mut waiter => return guard.and_then(|_| two_holders(&holder)),
        () = is_queued => {}
    }
    let (one, two) = tokio::try_join!(release(env, holder), async { release(env, waiter.await?).await })?;
    let three = release(env, acquire(&first).await?).await?;

    let mut times = [one.1, two.1, three.1];
    times.sort();
    let message = "a second connection was excluded, waited, and got the lock on its release";
    let findings = vec![Finding::fine("lock", message), token_order([one.0, two.0, three.0])];
    Ok(Trial { findings, round_trip: Some(times[1]) })
}

/// Starts with a non-blocking attempt, because that returns the engine's error at once, whereas `lock` retries for a whole
/// TTL.
pub(super) async fn acquire(mutex: &Mutex) -> Result<Guard> {
    match mutex.try_lock().await.if_free()? {
        Some(guard) => Ok(guard),
        None => mutex.lock().await,
    }
}

/// Returns the guard's token, and how long its release took.
async fn release(env: &Env, guard: Guard) -> Result<(Token, Duration)> {
    let (token, began) = (guard.token(), env.now());
    guard.release().await?;
    Ok((token, env.now().since(began)))
}

/// Returns the trial's result if the second connection got the lock before the first released it. That is unsafe only if the
/// first one's lease is still valid; otherwise the trial fails with `Lost`.
fn two_holders(first: &Guard) -> Result<Trial> {
    check_valid(first)?;
    let finding = Finding::new(
        "lock",
        Severity::Unsafe,
        "two connections held the lock at the same time, so locks on this URL do not exclude each other",
        "make sure that the address leads to one server or cluster, and not to a load balancer or DNS name over \
         independent servers",
    );
    Ok(Trial { findings: vec![finding], round_trip: None })
}

pub(super) fn check_valid(guard: &Guard) -> Result<()> {
    if guard.is_valid() {
        Ok(())
    } else {
        Err(Error::new(ErrorKind::Lost, "doctor", "the lease ended during the trial"))
    }
}

fn token_order(tokens: [Token; 3]) -> Finding {
    let listed = tokens.map(|token| token.to_string()).join(", ");
    if tokens.is_sorted_by(|earlier, later| earlier < later) {
        return Finding::fine("tokens", format!("the tokens rose: {listed}"));
    }
    Finding::new(
        "tokens",
        Severity::Unsafe,
        format!(
            "the tokens did not rise: {listed}. A fence can accept a stale holder and refuse the current one"
        ),
        "make sure that all connections reach the same server, and that no other program resets the token counter",
    )
}

#[cfg(test)]
mod tests {
    use leasehold::Memory;

    use super::*;

    fn memory() -> Arc<dyn Engine> {
        Arc::new(Memory::new(Env::system()))
    }

    async fn severities(engines: [Arc<dyn Engine>; 2]) -> Vec<(&'static str, Severity)> {
        let trial = run(&Checkup::new(Duration::MAX), engines).await.unwrap();
        trial.findings.iter().map(|finding| (finding.check, finding.severity)).collect()
    }

    #[tokio::test]
    async fn connections_to_independent_servers_are_unsafe() {
        assert_eq!(severities([memory(), memory()]).await, [("lock", Severity::Unsafe)]);
        let shared = memory();
        assert_eq!(
            severities([shared.clone(), shared]).await,
            [("lock", Severity::Fine), ("tokens", Severity::Fine)]
        );
    }

    #[test]
    fn tokens_must_rise_strictly() {
        let severity =
            |tokens: [u64; 3]| token_order(tokens.map(|token| Token::new(token).unwrap())).severity;
        assert_eq!(
            [[1, 2, 9], [1, 1, 2], [2, 3, 1]].map(severity),
            [Severity::Fine, Severity::Unsafe, Severity::Unsafe]
        );
    }
}
