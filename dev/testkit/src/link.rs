//! A relay that shows what a client does with a connection on which it gets no reply.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;

use crate::events::until;

/// How a client has ended a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// In the orderly way.
    Closed,
    /// With a reset.
    Reset,
}

#[derive(Debug)]
struct Connection {
    client: TcpStream,
    is_cut: AtomicBool,
    /// Whether the client has sent something since the connection was cut.
    has_swallowed: AtomicBool,
    ending: OnceLock<Ending>,
}

/// A relay to a server. Its faults affect only the connections that are open when they begin.
#[derive(Debug)]
pub struct Link {
    addr: SocketAddr,
    connections: Arc<Mutex<Vec<Arc<Connection>>>>,
}

impl Link {
    /// Starts a relay on a free port.
    ///
    /// # Errors
    /// If no port is free.
    pub fn before(server: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let link = Self { addr: listener.local_addr()?, connections: Arc::default() };
        let all = Arc::downgrade(&link.connections);
        thread::spawn(move || {
            while let (Ok((client, _)), Some(all)) = (listener.accept(), all.upgrade()) {
                let (is_cut, has_swallowed, ending) = Default::default();
                let connection = Arc::new(Connection { client, is_cut, has_swallowed, ending });
                all.lock().unwrap().push(Arc::clone(&connection));
                thread::spawn(move || connection.relay(&TcpStream::connect(server)?));
            }
        });
        Ok(link)
    }

    /// Where clients connect.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Reads what the clients send from now on, but forwards nothing in either direction.
    pub fn cut(&self) {
        self.connections.lock().unwrap().iter().for_each(|it| it.is_cut.store(true, Ordering::SeqCst));
    }

    /// Waits for the end of a connection that was [cut](Self::cut) and on which the client then sent something. Returns how it ended.
    ///
    /// # Cancel safety
    /// It only waits.
    pub async fn ending(&self) -> Ending {
        let ended = |it: &Arc<Connection>| {
            it.ending.get().copied().filter(|_| it.has_swallowed.load(Ordering::SeqCst))
        };
        let find = || self.connections.lock().unwrap().iter().find_map(ended);
        until("the client ends the connection", async || find().is_some()).await;
        find().unwrap()
    }
}

impl Connection {
    fn relay(&self, mut server: &TcpStream) -> io::Result<()> {
        server.set_nodelay(true)?;
        self.client.set_nodelay(true)?;
        thread::scope(|scope| {
            scope.spawn(move || {
                let mut buffer = [0; 4096];
                while let Ok(count @ 1..) = server.read(&mut buffer) {
                    if !self.is_cut.load(Ordering::SeqCst) {
                        drop((&self.client).write_all(&buffer[..count]));
                    }
                }
            });
            let mut buffer = [0; 4096];
            let ending = loop {
                match (&self.client).read(&mut buffer) {
                    Ok(0) => break Ending::Closed,
                    Err(_) => break Ending::Reset,
                    Ok(_) if self.is_cut.load(Ordering::SeqCst) => {
                        self.has_swallowed.store(true, Ordering::SeqCst)
                    }
                    Ok(count) => drop(server.write_all(&buffer[..count])),
                }
            };
            self.ending.get_or_init(|| ending);
            server.shutdown(Shutdown::Both)
        })
    }
}
