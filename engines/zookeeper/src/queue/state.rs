//! The state that all operations share, and the opening, renewing and closing of sessions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::kit::ordered::store::{self, SessionId};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{EngineInfo, Result, Token};
use zookeeper_client::{Acls, Client, Error as Cause};

use crate::config::{Acl, Config};
use crate::connection::connector::{SessionConnector, silence_limit};
use crate::error::{self, Request};
use crate::queue::lock_cache::LockCache;
use crate::queue::session::{Session, session_end};
use crate::schema::keys::Keys;

/// State shared by all operations.
pub(crate) struct Inner {
    pub(crate) info: EngineInfo,
    pub(crate) connector: SessionConnector,
    pub(crate) keys: Keys,
    /// The servers' `tickTime`.
    pub(crate) tick: Duration,
    /// A session for requests that belong to no claim, such as `inspect`. It is used while none of `sessions` is
    /// connected, and is closed once one of them is, because servers limit the connections per host.
    pub(crate) inspection: tokio::sync::Mutex<Option<Arc<Session>>>,
    pub(crate) sessions: Mutex<BTreeMap<SessionId, Arc<Session>>>,
    pub(crate) locks: Mutex<LockCache>,
}

/// The part of a session's timeout that a holder must not rely on after a heartbeat.
///
/// Only the leader expires sessions, and followers report their active sessions to it every half tick. If a follower is
/// cut off before it reports a heartbeat, the leader counts the timeout from the follower's previous report, so the
/// session ends earlier than the holder would expect. The margin allows a whole tick for that, plus the longest gap
/// between the client's packets. That gap is under half of the [`silence_limit`] limit, because the library pings after three
/// eighths of the limit, and checks for that every eighth.
pub(crate) fn safety_margin(timeout: Duration, tick: Duration) -> Duration {
    silence_limit(timeout, tick) / 2 + tick
}

pub(crate) fn acls(config: &Config) -> Acls<'static> {
    match config.acl {
        Acl::Open => Acls::anyone_all(),
        Acl::Creator => Acls::creator_all(),
    }
}

impl Inner {
    pub(crate) fn session(&self, id: &SessionId) -> Result<Arc<Session>> {
        match self.sessions.lock().unpoisoned().get(id) {
            Some(session) if !session.is_over() => Ok(Arc::clone(session)),
            over => Err(error::session_over(over.map(|session| session.client.state()))),
        }
    }

    /// A session for requests that belong to no claim. Opens one if necessary.
    pub(crate) async fn any_session(&self) -> Result<Arc<Session>> {
        let connected =
            self.sessions.lock().unpoisoned().values().find(|session| session.is_connected()).cloned();
        if let Some(session) = connected {
            return Ok(session);
        }
        let mut inspection = self.inspection.lock().await;
        if let Some(session) = inspection.as_ref().filter(|session| !session.is_over()) {
            return Ok(Arc::clone(session));
        }
        let mut opening = Box::pin(self.connector.open(self.info.ttl_max, self.tick));
        let client = self.connector.in_time("look", opening.as_mut()).await?;
        Ok(Arc::clone(inspection.insert(Arc::new(Session::new(client, Duration::ZERO, self.acls())))))
    }

    /// Drops the `inspection` session, which closes once its running requests have ended. Does nothing while that
    /// session is being opened.
    fn close_inspection_session(&self) {
        if let Ok(mut inspection) = self.inspection.try_lock() {
            *inspection = None;
        }
    }

    pub(crate) fn token(&self, key: &str, zxid: i64) -> Result<Token> {
        Token::new(u64::try_from(zxid).unwrap_or_default()).ok_or_else(|| error::out_of_tokens(key))
    }

    pub(crate) fn acls(&self) -> Acls<'static> {
        acls(&self.connector.config)
    }

    pub(crate) async fn open(&self, ttl: Duration) -> Result<store::Session> {
        self.close_inspection_session();
        let client = Box::pin(self.connector.open(ttl, self.tick)).await?;
        let granted =
            client.session_timeout().saturating_sub(safety_margin(client.session_timeout(), self.tick));
        let session = Arc::new(Session::new(client, granted, self.acls()));
        let opened = store::Session { id: session.id.clone(), ttl: granted };
        let mut sessions = self.sessions.lock().unpoisoned();
        // Drop lost sessions here, because `close` is not called for them.
        sessions.retain(|_, session| !session.is_over());
        sessions.insert(session.id.clone(), session);
        Ok(opened)
    }

    pub(crate) async fn beat(&self, id: &SessionId) -> Result<store::Session> {
        let session = self.session(id)?;
        self.confirm_quorum(&session.client, "heartbeat").await?;
        self.close_inspection_session();
        Ok(store::Session { id: id.clone(), ttl: session.granted })
    }

    /// Commits a transaction that changes nothing. Its reply proves that the leader had a quorum and that the
    /// session was alive.
    pub(crate) async fn confirm_quorum(&self, client: &Client, operation: &'static str) -> Result<()> {
        let request = Request { operation, path: self.keys.top() };
        let failed = |cause| error::request(request, cause);
        let transaction = client.new_check_writer(request.path, None).map_err(failed)?;
        match transaction.commit().await.map_err(Cause::from) {
            Ok(_) => Ok(()),
            // A transaction whose check fails is also committed by a quorum, so that reply is just as good a proof.
            Err(cause) if error::is_rejection(&cause) || cause == Cause::RuntimeInconsistent => Ok(()),
            Err(cause) => Err(failed(cause)),
        }
    }

    pub(crate) async fn close(&self, id: &SessionId) {
        let Some(session) = self.sessions.lock().unpoisoned().remove(id) else { return };
        let mut state = session.client.state_watcher();
        if session.is_over() {
            return;
        }
        // The library closes a session when its last handle is dropped.
        drop(session);
        session_end(&mut state).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_margin_is_a_tick_plus_the_gap_between_pings() {
        let of = |timeout, tick| safety_margin(Duration::from_secs(timeout), Duration::from_millis(tick));
        assert_eq!(of(4, 2000), Duration::from_millis(2500));
        assert_eq!(of(2, 500), Duration::from_millis(875));
        assert_eq!(of(2, 100), Duration::from_millis(225));
        assert_eq!(of(30, 2000), Duration::from_millis(3875));
        assert_eq!(of(30, 500), Duration::from_millis(2375));
    }
}
