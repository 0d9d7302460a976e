//! `refresh`: renews claims, and repeats an overdue renewal on a new connection.

use std::sync::Arc;

use futures_util::future::join_all;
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

/// The maximum number of claims that one script renews. That takes the server about a millisecond.
const REFRESH_MAX: usize = 200;

impl Inner {
    /// Renews claims in batches if the server allows that, and otherwise with one script call each.
    pub(crate) async fn refresh(&self, claims: &[Refresh]) -> Batch<Result<Standing>> {
        let rules = &self.connection.shared.key_rules;
        if rules.allow_batches() {
            let answers = self.renew_in_chunks(claims, REFRESH_MAX).await;
            // If the server has refused a batch meanwhile, all claims are renewed again, which is harmless.
            if rules.allow_batches() || answers.iter().all(Result::is_ok) {
                return answers;
            }
        }
        self.renew_in_chunks(claims, 1).await
    }

    async fn renew_in_chunks(&self, claims: &[Refresh], per_script: usize) -> Batch<Result<Standing>> {
        if claims.len() <= per_script {
            return self.renew(claims).await;
        }
        join_all(claims.chunks(per_script).map(|chunk| self.renew(chunk)))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Renews claims with one script call, so the caller must pass no more than one script can take. If the reply is
    /// overdue, the renewal is repeated on a new connection.
    async fn renew(&self, claims: &[Refresh]) -> Batch<Result<Standing>> {
        let failed = |error| Batch::from_elem(Err(error), claims.len());
        let session = match self.connection.confirmed_session().await {
            Ok(session) => session,
            Err(error) => return failed(error),
        };
        let reconnect = async { Box::pin(self.reconnect(&session)).await };
        let second = async {
            match self.connection.confirmed_session().await {
                Ok(session) => Box::pin(self.refresh_on(session, claims)).await,
                Err(error) => failed(error),
            }
        };
        let (shared, first) = (&self.connection.shared, self.refresh_on(Arc::clone(&session), claims));
        shared.hedge.run(&shared.env, shortest_ttl(claims), first, reconnect, second).await
    }

    /// Makes one attempt to renew these claims over `session`.
    async fn refresh_on(&self, session: Arc<Session>, claims: &[Refresh]) -> Batch<Result<Standing>> {
        let fail_all = |error: leasehold_core::Error| claims.iter().map(|_| Err(error.clone())).collect();
        let shared = &self.connection.shared;
        if shared.may_be_paused() && !shared.as_node {
            // A waiter must not inherit the lock from an outdated holder that a snapshot has brought back.
            let names: Vec<_> = claims.iter().map(|refresh| refresh.claim.name.clone()).collect();
            let _ = Box::pin(shared.enforce_pause(&session, &names)).await;
        }
        let sent = shared.env.now();
        claims.iter().for_each(|claim| shared.note_proposal(claim.raise));
        let lock_keys: Vec<LockKey> =
            claims.iter().map(|refresh| self.lock_key(refresh.claim.name.as_str())).collect();
        let items = lock_keys
            .iter()
            .zip(claims)
            .map(|(lock_key, claim)| (lock_key, claim, session.has_raised(lock_key.slot)));
        let fast = match (&lock_keys[..], claims) {
            ([lock_key], [claim]) if self.fast_path.is_some() => {
                Box::pin(self.refresh_fast(&session, lock_key, claim)).await
            }
            _ => None,
        };
        let answer = match fast {
            Some(answer) => answer.map(|answer| (Value::Array(vec![answer]), 0)),
            None => {
                let script = &self.scripts().refresh;
                self.run_with_replicas(&session, script, &wire::refresh(script, items)).await
            }
        };
        let (answers, unacked) = match answer {
            Ok((Value::Array(answers), unacked)) if answers.len() == claims.len() => (answers, unacked),
            Ok((other, _)) => return fail_all(wire::unexpected("refresh", &other)),
            Err(error) => {
                let mut out = Batch::new();
                for lock_key in &lock_keys {
                    out.push(Err(self.explain("refresh", &session, lock_key, error.clone()).await));
                }
                return out;
            }
        };
        let (mut out, mut gone) = (Batch::new(), Vec::new());
        for ((lock_key, refresh), value) in lock_keys.iter().zip(claims).zip(answers) {
            out.push(match value.extract_error() {
                Ok(value) => {
                    let standing = self.apply_reply(
                        "refresh",
                        &session,
                        (lock_key, refresh.claim.id),
                        &value,
                        (refresh.ttl, sent, unacked),
                    );
                    // The server has rejected the proposed token, and has raised the counter to its clock. Recording
                    // that makes the server compare later proposals only with the counter. If it compared them with its
                    // running clock, they might never catch up.
                    if let (Ok(Standing::Held { token, .. }), Some(proposed)) = (&standing, refresh.raise)
                        && *token != proposed
                    {
                        session.set_raised(lock_key.slot);
                    }
                    match &standing {
                        Ok(Standing::Gone) => gone.push(refresh.claim.id),
                        Ok(standing) => shared.claims.renewed(refresh, standing, sent),
                        Err(_) => {}
                    }
                    standing
                }
                Err(error) => Err(self.explain("refresh", &session, lock_key, error).await),
            });
        }
        if !gone.is_empty() {
            Box::pin(shared.check_gone(session, gone)).await;
        }
        out
    }

    /// Replaces the `stale` session after an overdue renewal, if its connection seems dead. Returns whether there is a
    /// new session.
    async fn reconnect(&self, stale: &Arc<Session>) -> bool {
        // With `wait_replicas`, a renewal may be overdue only because the replicas are slow. The main connection then
        // still answers a `PING`, and is kept.
        let ping = redis::cmd("PING");
        let is_dead = tokio::select! {
            biased;
            _ = stale.send(&ping), if stale.replicated.is_some() => false,
            accepts = accepts_connections(&self.connection.shared, stale) => accepts,
        };
        is_dead && self.connection.replace(stale).await
    }
}

/// Whether the session's server accepts a new connection. If the server is slow or refuses logins, the session must be
/// kept, because replacing it fails its requests in flight.
async fn accepts_connections(shared: &Shared, session: &Session) -> bool {
    let Shared { config, env, .. } = shared;
    let address = match (&config.target, &session.master) {
        (Target::Server(address), _) => address,
        (_, Some(master)) => &master.address,
        // Replacing a cluster's session is harmless, because it stays in use until the new one is open.
        (Target::Cluster(_), _) => return true,
        // A Unix socket cannot be lost silently, so a new connection would not help.
        _ => return false,
    };
    let server = &address.to_string();
    let opened = dial::first_ready((config, env), address, server, |endpoint| async move {
        endpoint.open(None).await.map_err(|cause| error::request("connect", server, cause))
    });
    opened.await.is_ok()
}
