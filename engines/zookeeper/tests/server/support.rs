//! Test servers. Tests that do not disturb a server share one, and each uses its own chroot.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use leasehold_core::sync::Unpoisoned;
use leasehold_testkit::zookeeper::{Builder, TICK, ZooKeeper as Server};

/// A TTL longer than any test. A claim that is wrongly left behind then hangs its test instead of expiring.
pub(crate) const LONG: Duration = Duration::from_secs(3600);

/// The shared server. It stops when no test is using it.
static SHARED: Mutex<Weak<Server>> = Mutex::new(Weak::new());

/// A server, and a chroot on it that only one test uses.
pub(crate) struct Fixture {
    pub(crate) server: Arc<Server>,
    /// The parent of the test's locks.
    pub(crate) chroot: String,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let mut shared = SHARED.lock().unpoisoned();
        let server = shared.upgrade().unwrap_or_else(|| Arc::new(builder().start().unwrap()));
        *shared = Arc::downgrade(&server);
        Self { server, chroot: format!("/place{}", COUNT.fetch_add(1, Ordering::Relaxed)) }
    }

    /// A fixture with its own server, which allows sessions as long as [`LONG`].
    pub(crate) fn with_long_sessions() -> Self {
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
    // Set `tick`, because the engine would otherwise derive a wrong one from the server's raised `maxSessionTimeout`.
    format!("{}{chroot}?tick={}ms", server.url(), TICK.as_millis())
}

/// A server whose maximum session timeout is long enough for a test.
fn builder() -> Builder {
    Server::builder().option("maxSessionTimeout", "60000")
}

/// Starts a server that removes empty container nodes every 100 ms, instead of once a minute.
pub(crate) fn start() -> Server {
    builder().property("znode.container.checkIntervalMs", "100").start().unwrap()
}

/// The zxid of the server's last transaction.
pub(crate) fn last_transaction(server: &Server) -> u64 {
    let answer = server.ask("srvr").unwrap();
    let zxid = answer.lines().find_map(|line| line.strip_prefix("Zxid: 0x")).unwrap();
    u64::from_str_radix(zxid, 16).unwrap()
}
