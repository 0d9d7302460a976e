//! `refresh`: renews claims, and repeats an overdue renewal on a new connection.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::kit::hedge::{Answer, shortest_ttl};
use leasehold_core::{Batch, Moment, Refresh, Result, Standing};
use redis::Value;

use crate::config::Target;
use crate::connection::dial;
use crate::connection::replicas::{ACK_WITHIN, Confirmed, Patience, Written};
use crate::connection::session::Session;
use crate::connection::shared::Shared;
use crate::queue::batch::split;
use crate::schema::keys::LockKey;
use crate::state::Inner;
use crate::wire::origin::{Origin, Ran};
use crate::{error, wire};

/// The maximum number of claims that one script renews. That takes the server about a millisecond.
const REFRESH_MAX: usize = 200;

/// The master's answers to one script call, and what is needed to wait for its replicas.
struct Renewed {
    standings: Batch<Result<Standing>>,
    session: Arc<Session>,
    sent: Moment,
    origin: Option<Arc<Origin>>,
}

impl Answer for Renewed {
    fn is_success(&self) -> bool {
        self.standings.is_success()
    }
}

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
        let session = match self.connection.confirmed_session().await {
            Ok(session) => session,
            Err(error) => return Batch::from_elem(Err(error), claims.len()),
        };
        let shared = &self.connection.shared;
        let reconnect = async {
            Box::pin(accepts_connections(shared, &session)).await && self.connection.replace(&session).await
        };
        let second = async {
            match self.connection.confirmed_session().await {
                Ok(session) => Box::pin(self.refresh_on(session, claims)).await,
                Err(error) => {
                    let standings = Batch::from_elem(Err(error), claims.len());
                    Renewed { standings, session: Arc::clone(&session), sent: Moment::BOOT, origin: None }
                }
            }
        };
        let first = self.refresh_on(Arc::clone(&session), claims);
        let renewed = shared.hedge.run(&shared.env, shortest_ttl(claims), first, reconnect, second).await;
        self.confirm(claims, renewed).await
    }

    /// Waits for the replicas if any of the claims is held, and records the result.
    async fn confirm(&self, claims: &[Refresh], renewed: Renewed) -> Batch<Result<Standing>> {
        let (Renewed { mut standings, session, sent, origin }, shared) = (renewed, &self.connection.shared);
        let is_held = |standing: &Result<Standing>| matches!(standing, Ok(Standing::Held { .. }));
        if shared.waits_for_replicas(origin.as_ref()) && standings.iter().any(is_held) {
            let held = || claims.iter().zip(&standings).filter(|(_, it)| is_held(it)).map(|(it, _)| it);
            let slots: Vec<usize> = held().map(|it| self.lock_key(it.claim.name.as_str()).slot).collect();
            let urgency = |refresh: &Refresh| (shared.claims.urgent_from(refresh.claim.id), refresh.ttl);
            let (urgent_from, ttl) = held().map(urgency).min().unwrap_or((Moment::NEVER, Duration::ZERO));
            let (slots, origin) = (&slots[..], origin.as_ref());
            // Even a late renewal gives a live replica its time.
            let urgent_from = urgent_from.max(shared.env.now() + ACK_WITHIN.min(ttl / 8));
            let patience = Patience::Renewal { urgent_from, ttl };
            let written = Written { operation: "refresh", what: "lock", slots, origin, patience };
            let (confirmed, now) = (self.replicas.confirm(shared, &session, written).await, shared.env.now());
            for (refresh, standing) in claims.iter().zip(&mut standings).filter(|(_, it)| is_held(it)) {
                match &confirmed {
                    Ok(Confirmed::Fully) => {}
                    // Another claim's urgency does not extend to a grant, or to a lease that is longer or still has time.
                    Ok(Confirmed::IfUrgent(_)) if now >= urgency(refresh).0 && refresh.ttl <= ttl => {}
                    Ok(Confirmed::IfUrgent(error)) | Err(error) => *standing = Err(error.clone()),
                }
            }
        }
        let (mut gone, position) = (Vec::new(), origin.map(|origin| origin.position));
        for (refresh, standing) in claims.iter().zip(&standings) {
            match standing {
                Ok(Standing::Gone) => gone.push(refresh.claim.id),
                Ok(standing) => shared.claims.renewed(refresh, standing, (sent, position)),
                Err(_) => {}
            }
        }
        if !gone.is_empty() {
            Box::pin(shared.check_gone(session, gone)).await;
        }
        standings
    }

    /// Makes one attempt to renew these claims over `session`.
    async fn refresh_on(&self, session: Arc<Session>, claims: &[Refresh]) -> Renewed {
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
            Some(answer) => answer.map(|ran| Ran { value: Value::Array(vec![ran.value]), ..ran }),
            None => {
                let script = &self.scripts().refresh;
                session.run_at(script, &wire::refresh(script, items)).await
            }
        };
        let (mut standings, origin) = (Batch::new(), answer.as_ref().ok().and_then(|ran| ran.origin.clone()));
        for ((lock_key, refresh), answer) in lock_keys.iter().zip(claims).zip(split(answer, claims.len())) {
            let ran = match answer {
                Ok(ran) => ran,
                Err(error) => {
                    standings.push(Err(self.explain("refresh", &session, lock_key, error).await));
                    continue;
                }
            };
            let standing = self.apply_reply(
                "refresh",
                &session,
                (lock_key, refresh.claim.id),
                &ran,
                (refresh.ttl, sent),
            );
            // The server has rejected the proposed token, and has raised the counter to its clock. Recording that makes the
            // server compare later proposals only with the counter. If it compared them with its running clock, they might
            // never catch up.
            if let (Ok(Standing::Held { token, .. }), Some(proposed)) = (&standing, refresh.raise)
                && *token != proposed
            {
                session.set_raised(lock_key.slot);
            }
            standings.push(standing);
        }
        Renewed { standings, session, sent, origin }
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
