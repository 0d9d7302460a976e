//! One server for all tests that do not harm it, each with a chroot of its own.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use leasehold_testkit::zookeeper::{Builder, TICK, ZooKeeper as Server};

/// A TTL that no test outlives: what is left behind hangs its test.
pub(crate) const LONG: Duration = Duration::from_secs(3600);

/// The server, as long as some test uses it.
static SHARED: Mutex<Weak<Server>> = Mutex::new(Weak::new());

/// A place of a test's own.
pub(crate) struct Place {
    pub(crate) server: Arc<Server>,
    /// The path under which its locks are.
    pub(crate) chroot: String,
}

impl Place {
    pub(crate) fn new() -> Self {
        static PLACES: AtomicU32 = AtomicU32::new(0);
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        let server = shared.upgrade().unwrap_or_else(|| Arc::new(builder().start().unwrap()));
        *shared = Arc::downgrade(&server);
        Self { server, chroot: format!("/place{}", PLACES.fetch_add(1, Ordering::Relaxed)) }
    }

    /// One on a server of its own, whose sessions last for [`LONG`].
    pub(crate) fn patient() -> Self {
        let server = Server::builder().option("maxSessionTimeout", "7200000").start().unwrap();
        Self { server: Arc::new(server), chroot: String::new() }
    }

    /// The URL of the engine.
    pub(crate) fn url(&self) -> String {
        url(&self.server, &self.chroot)
    }
}

/// The URL of the engine under this path.
pub(crate) fn url(server: &Server, chroot: &str) -> String {
    // Its longest session is not twenty ticks.
    format!("{}{chroot}?tick={}ms", server.url(), TICK.as_millis())
}

/// Keeps sessions for as long as a test takes.
fn builder() -> Builder {
    Server::builder().option("maxSessionTimeout", "60000")
}

/// A server that removes what is empty at once, not once a minute.
pub(crate) fn start() -> Server {
    builder().property("znode.container.checkIntervalMs", "100").start().unwrap()
}

/// The zxid of the server's last transaction.
pub(crate) fn last_transaction(server: &Server) -> u64 {
    let answer = server.ask("srvr").unwrap();
    let zxid = answer.lines().find_map(|line| line.strip_prefix("Zxid: 0x")).unwrap();
    u64::from_str_radix(zxid, 16).unwrap()
}
