//! The request for one claim, and the HTTP call for a batch of them.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::client::TTL_DEFAULT;
use leasehold_core::{Refresh, Result};
use serde::Serialize;

use crate::connection::call::Call;
use crate::connection::replica::Replica;
use crate::wire;
use crate::wire::State;

/// The first lease of a hold whose TTL is [long](is_long). A `join` that arrives after its client has gone blocks the lock only this long.
pub(crate) const FIRST_TTL: Duration = Duration::from_secs(5);

/// Whether a TTL is worth the second request that a short first lease needs.
pub(crate) fn is_long(ttl: Duration) -> bool {
    ttl > TTL_DEFAULT
}

/// The request for one claim. The requests of one call are all of one kind.
#[derive(Clone, Serialize)]
#[serde(untagged)]
pub(crate) enum Request {
    Join(wire::Join),
    Try(wire::Join),
    Refresh(wire::Refresh),
    Leave(wire::Leave),
}

/// A request and its destination, or why it is not sent.
pub(crate) type Item = Result<(Arc<Replica>, Request)>;

/// A state, which is a [`State::Error`] only for a try that found the lock busy, and for a leave that found its claim missing.
pub(crate) type Answered = Result<State>;

impl Request {
    pub(crate) fn renewal_ttl(&self) -> Option<Duration> {
        match self {
            Self::Refresh(refresh) => Some(Duration::from_millis(refresh.ttl_ms)),
            _ => None,
        }
    }

    pub(crate) fn operation(&self) -> &'static str {
        match self {
            Self::Join(_) | Self::Try(_) => "join",
            Self::Refresh(_) => "refresh",
            Self::Leave(_) => "leave",
        }
    }

    pub(crate) fn call(batch: &[&Self]) -> Call {
        let operation = batch[0].operation();
        let is_long = |request: &&Self| matches!(request, Self::Join(join) | Self::Try(join) if is_long(Duration::from_millis(join.ttl_ms)));
        // An older service ignores these options. It queues a try, which the client then withdraws.
        let options = [
            batch.iter().any(is_long).then(|| format!("first_ttl_ms={}", wire::millis(FIRST_TTL))),
            matches!(batch[0], Self::Try(_)).then(|| "try=true".to_owned()),
        ];
        let mut path = format!("/v1/batch/{operation}");
        for (separator, option) in ['?', '&'].into_iter().zip(options.into_iter().flatten()) {
            path += &format!("{separator}{option}");
        }
        Call::post(operation, &path, &wire::Batch { claims: batch.to_vec() })
    }
}
