//! Repeats an overdue renewal on a new connection.

use std::sync::Arc;

use leasehold_core::kit::hedge::shortest_ttl;
use leasehold_core::{Batch, Refresh, Result, Standing};

use crate::config::Target;
use crate::connection::dial;
use crate::connection::reconnect::Shared;
use crate::connection::session::Session;
use crate::engine::Inner;
use crate::error;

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
