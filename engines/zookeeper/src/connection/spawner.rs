//! Gives the client library a runtime for its session's task.
//!
//! By default the library finds tokio through an entry in a linker section, but MinGW builds lack that entry.

use std::future::poll_fn;
use std::pin::pin;

use spawns_core::{Spawn, Task};
use zookeeper_client::{Client, Connector, Error};

struct Tokio;

impl Spawn for Tokio {
    fn spawn(&self, task: Task) {
        tokio::spawn(Box::into_pin(task.future));
    }
}

/// Calls [`Connector::connect`] so that the library spawns its task on tokio. Always connect through this function.
pub(crate) async fn connect(connector: Connector, addresses: &str) -> Result<Client, Error> {
    let mut connecting = pin!(connector.connect(addresses));
    poll_fn(|context| {
        let _scope = spawns_core::enter(&Tokio);
        connecting.as_mut().poll(context)
    })
    .await
}
