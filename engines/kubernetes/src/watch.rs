//! Follows one Lease through the API server's watch.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use leasehold_core::Env;
use leasehold_core::kit::http::Chunks;
use serde_json::Value;

use crate::connection::Connection;
use crate::record::{Lease, Stored};
use crate::wire::Call;

/// Waiters write to the Lease every few seconds, so a watch that is silent for this long has lost its connection.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The maximum size of an event. The API server stores no object that is larger.
const EVENT_BYTES_MAX: usize = 4 << 20;

/// The Lease's current state and each later one. The stream ends on any failure, such as the `ERROR` event of a 410.
pub(crate) fn watch(connection: Arc<Connection>, key: String) -> BoxStream<'static, Stored> {
    let opened = async move {
        let chunks = connection.stream(&Call::watch(&connection.namespace, &key)).await?;
        let events = Events { chunks, buffer: Vec::new(), env: connection.env.clone() };
        Some(stream::unfold(events, |mut events| async { Some((events.next().await?, events)) }))
    };
    stream::once(opened).flat_map(stream::iter).flatten().boxed()
}

/// The body of a watch, which has one event on each line.
struct Events {
    chunks: Chunks,
    buffer: Vec<u8>,
    env: Env,
}

impl Events {
    async fn next(&mut self) -> Option<Stored> {
        let mut event: Value = serde_json::from_slice(&self.line().await?).ok()?;
        match event["type"].as_str()? {
            "ADDED" | "MODIFIED" => Some(Lease::parse(event["object"].take())?.decode("watch").ok()?.1),
            "DELETED" => Some(Stored::default()),
            _ => None,
        }
    }

    async fn line(&mut self) -> Option<Vec<u8>> {
        while self.buffer.len() <= EVENT_BYTES_MAX {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                return Some(self.buffer.drain(..=end).collect());
            }
            let chunk = self.env.clock.in_time(self.env.now() + SILENCE_MAX, self.chunks.next()).await??;
            self.buffer.extend_from_slice(&chunk.ok()?);
        }
        None
    }
}
