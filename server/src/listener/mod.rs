//! Accepts connections, within the limit on their number.
//!
//! - [`connection`]: serves one connection.
//! - [`table`]: tracks the phase of each connection, for timeouts and eviction.
//! - [`progress`]: reports a connection's reads and writes to that table.
//! - [`socket`]: binds the listening socket.
//! - [`tls`]: loads the certificate.

mod connection;
mod progress;
pub(crate) mod socket;
mod table;
pub(crate) mod tls;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::config::files::Reloaded;
use crate::service::Service;
use connection::Connection;
use table::Table;
use tls::Certificate;

/// When the service cannot take another connection, it waits this long for an open one to close before it tries another eviction.
const ROOM_INTERVAL: Duration = Duration::from_millis(50);

/// The open connections. Dropping this closes them.
pub(crate) struct Connections {
    service: Arc<Service>,
    router: Router,
    table: Arc<Table>,
    tasks: JoinSet<()>,
}

impl Connections {
    pub(crate) fn new(service: &Arc<Service>) -> Self {
        Self {
            service: Arc::clone(service),
            router: crate::api::router(Arc::clone(service)),
            table: Table::new(service.env.clone(), service.config.limits.read_timeout),
            tasks: JoinSet::new(),
        }
    }

    /// Accepts connections until the future is dropped, which closes the listening socket.
    pub(crate) async fn accept(&mut self, listener: TcpListener, tls: Option<&Reloaded<Certificate>>) {
        loop {
            match listener.accept().await {
                Ok((stream, peer)) => {
                    self.make_room().await;
                    self.spawn(stream, peer, tls.map(|tls| Arc::clone(&tls.get().config)));
                }
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
                // Usually the process or the system has run out of file descriptors.
                Err(error) => {
                    self.service.warn_throttled("connections", &format!(
                        "cannot accept a connection: {error}; raise the limit on open files, or lower `--max-connections`"
                    ));
                    self.evict().await;
                }
            }
        }
    }

    /// Starts the task for a connection. This function is not `async` and is never inlined, so that the HTTP server's generic
    /// code is compiled in this crate, at this crate's optimization level, and not in the caller's crate.
    #[inline(never)]
    fn spawn(&mut self, stream: TcpStream, peer: SocketAddr, tls: Option<Arc<ServerConfig>>) {
        let (service, router) = (Arc::clone(&self.service), self.router.clone());
        self.tasks.spawn(Connection { service, router, peer, tls, slot: self.table.add() }.run(stream));
    }

    /// Waits until all connections have closed.
    pub(crate) async fn drain(&mut self) {
        while self.tasks.join_next().await.is_some() {}
    }

    async fn make_room(&mut self) {
        let max = self.service.config.limits.connections;
        while self.tasks.try_join_next().is_some() {}
        while self.tasks.len() >= max {
            self.service.warn_throttled("connections", &format!(
                "{max} connections are open, which is the limit, so idle and slow ones are being closed; raise `--max-connections`"
            ));
            self.table.set_full(true);
            self.evict().await;
        }
        self.table.set_full(false);
    }

    /// Evicts a connection if there is one to evict, and waits briefly for any connection to close.
    async fn evict(&mut self) {
        self.table.evict();
        let env = &self.service.env;
        tokio::select! {
            Some(_) = self.tasks.join_next() => {}
            () = env.clock.sleep_until(env.now() + ROOM_INTERVAL) => {}
        }
    }
}
