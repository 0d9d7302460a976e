//! Repeats an overdue renewal on a new connection.

use std::sync::Arc;

use leasehold_core::kit::hedge::shortest_ttl;
use leasehold_core::{Batch, Refresh, Result, Standing};
use redis::Value;

use crate::config::Target;
use crate::connection::dial;
use crate::connection::session::Session;
use crate::connection::shared::Shared;
use crate::schema::keys::LockKey;
use crate::state::Inner;
use crate::{error, wire};

impl Inner {
    /// Renews as many claims as one script takes.
    pub(crate) async fn renew(&self, asks: &[Refresh]) -> Batch<Result<Standing>> {
        let failed = |error| Batch::from_elem(Err(error), asks.len());
        let session = match self.connection.confirmed_session().await {
            Ok(session) => session,
            Err(error) => return failed(error),
        };
        let reconnect = async { Box::pin(self.reconnect(&session)).await };
        let second = async {
            match self.connection.confirmed_session().await {
                Ok(session) => Box::pin(self.refresh_on(session, asks)).await,
                Err(error) => failed(error),
            }
        };
        let (shared, first) = (&self.connection.shared, self.refresh_on(Arc::clone(&session), asks));
        shared.hedge.run(&shared.env, shortest_ttl(asks), first, reconnect, second).await
    }

    /// One attempt of [`renew`](Self::renew).
    async fn refresh_on(&self, session: Arc<Session>, asks: &[Refresh]) -> Batch<Result<Standing>> {
        let same = |error: leasehold_core::Error| asks.iter().map(|_| Err(error.clone())).collect();
        asks.iter().for_each(|ask| self.connection.shared.note_proposal(ask.raise));
        let lock_keys: Vec<LockKey> = asks.iter().map(|ask| self.lock_key(ask.claim.name.as_str())).collect();
        let items = lock_keys
            .iter()
            .zip(asks)
            .map(|(lock_key, ask)| (lock_key, ask, session.has_raised(lock_key.slot)));
        let alone = match (&lock_keys[..], asks) {
            ([lock_key], [ask]) if self.alone.is_some() => {
                Box::pin(self.refresh_fast(&session, lock_key, ask)).await
            }
            _ => None,
        };
        let answer = match alone {
            Some(answer) => answer.map(|answer| (Value::Array(vec![answer]), 0)),
            None => {
                let script = &self.scripts.refresh;
                self.run_held(&session, script, &wire::refresh(script, items)).await
            }
        };
        let (answers, short) = match answer {
            Ok((Value::Array(answers), short)) if answers.len() == asks.len() => (answers, short),
            Ok((odd, _)) => return same(wire::odd("refresh", &odd)),
            Err(error) => {
                let mut out = Batch::new();
                for lock_key in &lock_keys {
                    out.push(Err(self.explain("refresh", &session, lock_key, error.clone()).await));
                }
                return out;
            }
        };
        let mut out = Batch::new();
        for ((lock_key, ask), value) in lock_keys.iter().zip(asks).zip(answers) {
            out.push(match value.extract_error() {
                Ok(value) => {
                    let stands = self.apply_reply(
                        "refresh",
                        &session,
                        (lock_key, ask.claim.id),
                        &value,
                        (ask.ttl, short),
                    );
                    // The server has rejected the proposed token and raised the counter to its clock. Compare
                    // later proposals only with the counter, because they might never catch up with the
                    // running clock.
                    if let (Ok(Standing::Held { token, .. }), Some(proposed)) = (&stands, ask.raise)
                        && *token != proposed
                    {
                        session.set_raised(lock_key.slot);
                    }
                    stands
                }
                Err(error) => Err(self.explain("refresh", &session, lock_key, error).await),
            });
        }
        out
    }

    async fn reconnect(&self, stale: &Arc<Session>) -> bool {
        // A renewal that waits for slow replicas blocks its own connection, but the main one still answers.
        let ping = redis::cmd("PING");
        let is_dead = tokio::select! {
            biased;
            _ = stale.send(&ping), if stale.replicated.is_some() => false,
            accepts = accepts_connections(&self.connection.shared, stale) => accepts,
        };
        is_dead && self.connection.replace(stale).await
    }
}

/// Whether the session's server answers a new connection. Replacing the session fails its requests in flight, so a server that is
/// slow or refuses logins must keep it.
async fn accepts_connections(shared: &Shared, session: &Session) -> bool {
    let Shared { config, env, .. } = shared;
    let address = match (&config.target, &session.master) {
        (Target::Server(address), _) => address,
        (_, Some(master)) => &master.address,
        // A cluster's session stays in use until there is a new one.
        (Target::Cluster(_), _) => return true,
        // A Unix socket cannot be lost silently.
        _ => return false,
    };
    let server = &address.to_string();
    let opened = dial::first_ready((config, env), address, server, |endpoint| async move {
        endpoint.open(None).await.map_err(|cause| error::request("connect", server, cause))
    });
    opened.await.is_ok()
}
