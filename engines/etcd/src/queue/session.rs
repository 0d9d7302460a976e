//! Opens, renews, watches and closes sessions. Each session is an etcd lease.

use std::time::Duration;

use leasehold_core::kit::ordered::store::{Session, SessionId};
use leasehold_core::{ErrorKind, Result};

use super::state::{Inner, SessionState, WATCH_RETRY_DELAY};
use crate::connection::watch::WatchEvent;
use crate::error;
use crate::schema::keys::hex;
use crate::wire::messages::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest, WatchCreateRequest, revision,
};

impl Inner {
    pub(crate) async fn open(&self, ttl: Duration) -> Result<Session> {
        let grant = LeaseGrantRequest { ttl: seconds(ttl) };
        let granted = self.connection.call("open a session", grant).await?;
        // etcd cannot watch a lease, but it can watch a key that is deleted with the lease.
        let key = self.connection.keys.session(granted.id);
        let put = PutRequest { key: key.into(), lease: granted.id, ..PutRequest::default() };
        let answer = match self.connection.call("open a session", put).await {
            Ok(answer) => answer,
            Err(error) => {
                // If the revocation fails too, the lease expires.
                let _ = self.close(granted.id).await;
                return Err(error);
            }
        };
        let ttl = Duration::from_secs(granted.ttl.unsigned_abs());
        self.sessions().insert(
            granted.id,
            SessionState { ttl, reported_up_to: self.connection.observe_revision(revision(answer.header)) },
        );
        Ok(Session { id: format!("{:x}", granted.id).into(), ttl })
    }

    pub(crate) async fn beat(&self, session: SessionId) -> Result<Session> {
        let lease = lease(&session);
        let answer = self.connection.call("heartbeat", LeaseKeepAliveRequest { id: lease }).await?;
        self.connection.observe_revision(revision(answer.header));
        match u64::try_from(answer.ttl) {
            Ok(seconds @ 1..) => Ok(Session { id: session, ttl: Duration::from_secs(seconds) }),
            _ => {
                self.forget(lease);
                Err(error::lease_ended("heartbeat", lease))
            }
        }
    }

    pub(crate) async fn close(&self, lease: i64) -> Result<()> {
        match self.connection.call("close a session", LeaseRevokeRequest { id: lease }).await {
            Err(error) if error.kind() != ErrorKind::Lost => return Err(error),
            _ => {}
        }
        self.forget(lease);
        Ok(())
    }

    /// Waits until the session may have ended, or one of its claims may have been revoked or evicted.
    pub(crate) async fn watch_session(&self, lease: i64) {
        let span = self.connection.keys.session_range(lease);
        loop {
            let Some(reported_up_to) = self.sessions().get(&lease).map(|state| state.reported_up_to) else {
                // The session is already known to have ended.
                return;
            };
            let request = WatchCreateRequest {
                key: span.from.clone(),
                range_end: span.to.clone(),
                start_revision: i64::try_from(reported_up_to + 1).unwrap_or(i64::MAX),
                ..WatchCreateRequest::default()
            };
            if let Ok(mut watching) = self.connection.watch(request).await {
                while let Some(event) = watching.next().await {
                    if let WatchEvent::Changed(at) = event {
                        self.connection.observe_revision(at);
                        if let Some(state) = self.sessions().get_mut(&lease) {
                            state.reported_up_to = at;
                        }
                        return;
                    }
                }
            }
            // The watch failed. The next one starts at the same revision, so no event is missed.
            self.connection.pause(WATCH_RETRY_DELAY).await;
        }
    }
}

pub(crate) fn lease(session: &SessionId) -> i64 {
    hex(session).expect("sessions are named after their leases")
}

/// Rounds up to whole seconds, the unit of etcd's leases.
fn seconds(ttl: Duration) -> i64 {
    i64::try_from(ttl.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX)
}
