//! A replica of the lock service: the running program, started again with arguments that make it serve.

use std::io;
use std::net::SocketAddr;
use std::ops::Deref;
use std::time::Duration;

use serde_json::Value;

pub use crate::http::Answer;
use crate::http::{self, PATIENCE};
use crate::server::{Recipe, Server};

/// A running replica. [`Server`] has the means to kill, pause and restart it.
#[derive(Debug)]
pub struct Replica(Server);

impl Replica {
    /// Runs this program with `arguments`, followed by the address to listen on, and waits until it answers. With `fake_clock`, its
    /// wall clock can be shifted.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start(arguments: &[&str], fake_clock: bool) -> io::Result<Self> {
        let server = Server::start(|port, _| {
            let addr = port.addr();
            Ok(Recipe {
                name: "the lock service",
                program: std::env::current_exe()?,
                arguments: arguments.iter().map(ToString::to_string).chain([addr.to_string()]).collect(),
                fake_clock,
                ready: Box::new(move || {
                    http::ask(addr, PATIENCE, "GET", "/v1/info", &[], "")?.ok().map(drop)
                }),
            })
        });
        server.map(Self)
    }
}

impl Deref for Replica {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.0
    }
}

/// Posts JSON to a replica on a new connection, and blocks until the answer comes.
///
/// # Errors
/// If the connection fails, or stays silent for `timeout`.
pub fn post(replica: SocketAddr, timeout: Duration, path: &str, body: &Value) -> io::Result<Answer> {
    http::ask(replica, timeout, "POST", path, &[("Content-Type", "application/json")], &body.to_string())
}
