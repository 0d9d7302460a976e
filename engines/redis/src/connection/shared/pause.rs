//! The pause after a restart or a failover that has lost claims. While it lasts, no lock is granted anew, because its holder
//! may not know of its loss yet.
//!
//! The pause is a key with a TTL. A client reads it when it connects and after a notification, and before each request
//! only while the key exists. So locks cost nothing more outside a pause.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join, join_all};
use leasehold_core::{Error, ErrorKind, Name, Result};
use redis::{Cmd, RedisResult, cmd};

use crate::connection::session::{Session, Transport};
use crate::connection::shared::Shared;
use crate::schema::keys::LockKey;
use crate::schema::script;
use crate::wire;

/// How long after the restart or the failover the pause ends. It is the default TTL, by whose end a holder that cannot reconnect has stopped.
pub(crate) const PAUSE: Duration = Duration::from_secs(30);
/// The channel on which a client announces a pause, in any lock space of the server.
pub(crate) const CHANNEL: &str = "leasehold:pause";

impl Shared {
    /// The request that reads the pause. The tag of its keys is not the tag of any slot. Both end with the prefix, because some
    /// servers choose the slot by a key's last tag.
    fn pause_request(&self) -> Cmd {
        let prefix = &self.config.prefix;
        let keys = [format!("leasehold:{{off}}:{prefix}"), format!("leasehold:{{off}}.end:{prefix}")];
        cmd("EVAL").arg(script::PAUSE).arg(2).arg(&keys).take()
    }

    /// Whether the pause that was last read still lasts. A node of a quorum refuses joins instead.
    pub(super) fn is_paused(&self) -> bool {
        let end = self.pause_end.load(Ordering::Relaxed);
        end > 0 && !self.as_node && self.env.now().as_nanos() < end
    }

    /// Makes the next request read the pause's key.
    pub(crate) fn suspect_pause(&self) {
        self.pause_signs.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn may_be_paused(&self) -> bool {
        self.pause_signs.load(Ordering::Relaxed) > 0
    }

    /// Subscribes to the announcements, and finds out whether a pause has already begun.
    pub(crate) async fn watch_pause(&self, session: &Session) -> RedisResult<()> {
        let subscribe = async {
            match session.transport.clone() {
                Transport::Single(mut connection) => connection.subscribe(CHANNEL).await,
                Transport::Cluster(mut connection) => connection.subscribe(CHANNEL).await,
            }
        };
        let (subscribed, left) = join(subscribe, self.pause_left(session)).await;
        if left.is_some() {
            self.suspect_pause();
        }
        subscribed
    }

    /// The rest of the pause in milliseconds. `None` if there is no pause, or if its key cannot be read: the key may be on
    /// a node that is down, and the locks of the other nodes must keep working.
    pub(crate) async fn pause_left(&self, session: &Session) -> Option<u64> {
        let signs = self.pause_signs.load(Ordering::SeqCst);
        let left = session.send(&self.pause_request()).await.ok();
        let left = left.and_then(|left| redis::from_redis_value(left).ok());
        let left = left.and_then(|left: i64| u64::try_from(left).ok()).filter(|left| *left > 0);
        let end = left.map_or(0, |left| (self.env.now() + Duration::from_millis(left)).as_nanos());
        self.pause_end.store(end, Ordering::Relaxed);
        if left.is_none() {
            // This fails if an announcement has arrived meanwhile.
            let _ = self.pause_signs.compare_exchange(signs, 0, Ordering::SeqCst, Ordering::SeqCst);
        }
        left
    }

    /// Starts a pause of this length. The `lost` locks are blocked at once, which also stops the clients that do not know
    /// of pauses.
    pub(crate) async fn start_pause(
        &self,
        session: &Session,
        length: Duration,
        lost: &[Name],
    ) -> RedisResult<()> {
        let millis = wire::millis(length);
        let set = self.pause_request().arg(millis).arg(self.is_persistent()).take();
        let (set, ()) = join(session.send(&set), self.block(session, lost, millis)).await;
        set?;
        self.suspect_pause();
        session.send(cmd("PUBLISH").arg(CHANNEL).arg("")).await.map(drop)
    }

    /// During a pause, makes these locks busy unless they have a holder.
    ///
    /// A node of a quorum returns an error instead, so that the other nodes decide without it. If its locks were busy and
    /// it came first in the list, all callers would wait for it.
    pub(crate) async fn enforce_pause(&self, session: &Session, names: &[Name]) -> Result<()> {
        let Some(millis) = self.pause_left(session).await else { return Ok(()) };
        if self.as_node {
            let message = format!(
                "the server has lost locks in a restart, and grants none for another {} s; retry later",
                millis.div_ceil(1000)
            );
            return Err(
                Error::new(ErrorKind::Unavailable, "lock", message).with("server", &self.config.target)
            );
        }
        self.block(session, names, millis).await;
        Ok(())
    }

    async fn block(&self, session: &Session, names: &[Name], millis: u64) {
        let script = &self.scripts().block;
        let keys = names.iter().map(|name| LockKey::new(&self.config.prefix, name.as_str()));
        let keys = keys.filter(|key| !self.as_node && !key.is_reserved());
        let requests: Vec<_> = keys.map(|key| wire::about(script, &key, millis)).collect();
        // Errors are ignored, because the lock's own request meets the same cause, and reports it.
        join_all(requests.iter().map(|request| session.run(script, request))).await;
    }
}
