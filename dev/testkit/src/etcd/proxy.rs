//! `etcd grpc-proxy` in front of a node.

use std::io;

use super::{Etcd, Release, ask};
use crate::server::{Recipe, Server};

impl Etcd {
    /// Starts a gRPC proxy of the [chosen](Release::chosen) release for this node, which must not use TLS or passwords.
    ///
    /// # Errors
    /// If it does not come up; the error ends with the end of its log.
    pub fn grpc_proxy(&self) -> io::Result<Server> {
        Server::start(|port, _| {
            let addr = port.addr();
            Ok(Recipe {
                name: "etcd grpc-proxy",
                program: Release::chosen()?.program()?,
                arguments: vec![
                    "grpc-proxy".to_owned(),
                    "start".to_owned(),
                    format!("--endpoints={}", self.addr()),
                    format!("--listen-addr={addr}"),
                    format!("--advertise-client-url={addr}"),
                ],
                fake_clock: false,
                ready: Box::new(move || ask(addr, "/health").map(drop)),
            })
        })
    }
}
