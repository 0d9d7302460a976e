//! The request for one claim, and the HTTP call for a batch of them.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::client::TTL_DEFAULT;
use leasehold_core::{Result, Token};
use serde::Serialize;

use crate::connection::call::Call;
use crate::connection::replica::Replica;
use crate::wire::{self, State};

/// The length of the first lease if a claim's TTL is [long](is_long). If a `join` arrives after its client has disappeared, it
/// blocks the lock only for this long instead of the whole TTL.
pub(crate) const FIRST_TTL: Duration = Duration::from_secs(5);

/// Whether a TTL is long enough to justify a short first lease, which costs a second request to extend it.
pub(crate) fn is_long(ttl: Duration) -> bool {
    ttl > TTL_DEFAULT
}

/// The request for one claim. All requests in one batch are of the same variant.
#[derive(Clone, Serialize)]
#[serde(untagged)]
pub(crate) enum Request {
    Join(wire::Join),
    Try(wire::Join),
    Refresh {
        #[serde(flatten)]
        body: wire::Refresh,
        /// A holder's token. It goes into the query, because a service of an earlier release refuses unknown fields.
        #[serde(skip)]
        token: Option<Token>,
    },
    Leave(wire::Leave),
}

/// A request with its destination, or the error that prevents it from being sent.
pub(crate) type Item = Result<(Arc<Replica>, Request)>;

/// The result for one claim. It is `Ok(State::Error)` in only two cases: a try that found the lock busy, and a `leave` that found
/// its claim missing. All other failures are `Err`.
pub(crate) type ClaimResult = Result<State>;

impl Request {
    pub(crate) fn renewal_ttl(&self) -> Option<Duration> {
        match self {
            Self::Refresh { body, .. } => Some(Duration::from_millis(body.ttl_ms)),
            _ => None,
        }
    }

    fn token(&self) -> Option<Token> {
        match self {
            Self::Refresh { token, .. } => *token,
            _ => None,
        }
    }

    pub(crate) fn operation(&self) -> &'static str {
        match self {
            Self::Join(_) | Self::Try(_) => "join",
            Self::Refresh { .. } => "refresh",
            Self::Leave(_) => "leave",
        }
    }

    pub(crate) fn call(batch: &[&Self]) -> Call {
        let operation = batch[0].operation();
        let is_long = |request: &&Self| matches!(request, Self::Join(join) | Self::Try(join) if is_long(Duration::from_millis(join.ttl_ms)));
        let tokens = batch.iter().map(|request| request.token().map_or(0, Token::get).to_string());
        let has_tokens = batch.iter().any(|request| request.token().is_some());
        let options = [
            has_tokens.then(|| format!("tokens={}", tokens.collect::<Vec<_>>().join(","))),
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
