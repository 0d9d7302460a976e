//! Keeps an ensemble's election traffic on its proxies.
//!
//! Of two members, the one with the higher id opens the election connection. The other connects only to ask for a
//! callback, and names its real address, which would bypass the proxy. A member that is cut off could then win every
//! election. The older form of that request is only the sender's id, and makes ZooKeeper call the configured address.

use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Replaces each request for a callback with the older form, until it is dropped.
#[derive(Debug)]
pub(super) struct CallbackRelay {
    pub(super) addr: SocketAddr,
    is_dropped: Arc<AtomicBool>,
}

impl CallbackRelay {
    pub(super) fn start(sender_id: u64, election: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let relay = Self { addr: listener.local_addr()?, is_dropped: Arc::default() };
        let is_dropped = Arc::clone(&relay.is_dropped);
        std::thread::spawn(move || {
            for _request in listener.incoming().take_while(|_| !is_dropped.load(Ordering::SeqCst)) {
                // If the member is down, the sender asks again.
                let _ =
                    TcpStream::connect(election).and_then(|mut to| to.write_all(&sender_id.to_be_bytes()));
            }
        });
        Ok(relay)
    }
}

impl Drop for CallbackRelay {
    fn drop(&mut self) {
        self.is_dropped.store(true, Ordering::SeqCst);
        // Wakes the thread.
        let _ = TcpStream::connect(self.addr);
    }
}
