//! Gives a kept lock up to a waiter, because its transaction may be waiting for that caller.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use leasehold::{Name, TTL_DEFAULT};

use crate::Connection;
use crate::failure::spelled;
use crate::hold::State;
use crate::query::has_waiters;
use crate::runtime::within;

/// Looks for waiters once in each TTL, from the time that the machine allows. It runs until it is aborted.
pub(super) async fn watch(state: Arc<State>) {
    let Some((connection, ttl)) = state.with(|owned| Some((Arc::clone(&owned.connection), owned.work.ttl)))
    else {
        return;
    };
    let client = connection.client(state.names[0].as_str(), None).await.ok();
    let route = client.and_then(|client| client.route(&state.names[0]).ok()?);
    let ttl = ttl.or(route.and_then(|route| route.ttl)).or(connection.settings.ttl).unwrap_or(TTL_DEFAULT);
    let patience = || state.process.decide(|registry| registry.machine.patience(state.serial, ttl)).0;
    // A lock that is lost, or that a closed client has released, gives its own reason for refusing the commit.
    while state.check().is_ok() {
        if patience().is_zero() {
            Box::pin(look_for_rivals(&state, &connection, ttl)).await;
        }
        within(Some(patience()).filter(|rest| !rest.is_zero()).or(Some(ttl)), pending::<()>()).await;
    }
}

async fn look_for_rivals(state: &State, connection: &Arc<Connection>, ttl: Duration) {
    for name in &state.names {
        let Some(cause) = rival(connection, name).await else { continue };
        let message = format!(
            "the lock `{name}` was kept after its block for a transaction, and was given up after its TTL because {cause}, so that \
             transaction cannot commit; commit sooner, take all locks at once, take the lock around the transaction or with {}, or \
             use {} if it does not protect the transaction's data",
            spelled("until_commit", "untilCommit()"),
            spelled("ends_with_block=True", "endsWithBlock()"),
        );
        if state.process.decide(|registry| registry.machine.give_way(state.serial, ttl, &message)).0 {
            connection.log.warn(message);
        }
        return;
    }
}

/// Why a lock must be given up, unless it is certain that no caller waits for it.
async fn rival(connection: &Connection, name: &Name) -> Option<String> {
    match has_waiters(connection, name).await {
        Ok(Some(is_wanted)) => is_wanted.then(|| "another caller was waiting for it".to_owned()),
        Ok(None) => Some("its engine cannot list waiters".to_owned()),
        // The next check asks again, and a longer outage ends the lease.
        Err(failure) if failure.is_unavailable() => None,
        Err(failure) => Some(format!("its waiters could not be listed ({})", failure.message)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Call, Fault, Log, Process, Settings, TestEngine};

    #[test]
    fn an_outage_is_no_reason_to_give_way() {
        let (process, engine) = (Process::get().unwrap(), TestEngine::default());
        let settings = Settings { test_engine: Some(engine.clone()), ..Settings::default() };
        let connection = Connection::open(process, settings, Log::new(|_, _, _| {}));
        let ask = async move {
            engine.set(process, None, Some(Fault::Unreachable)).await?;
            let is_down = connection.client("a", None).await.is_err();
            Ok((is_down, rival(&connection, &Name::new("a")?).await))
        };
        let call = Call::start(process, ask, |answer| answer);
        assert!(call.block(Duration::from_secs(60)));
        assert_eq!(call.take().unwrap(), (true, None));
    }
}
