//! Spans and logs for leasehold's distributed locks, through [`tracing`].
//!
//! This crate is internal to leasehold, so its Rust interface may change in any release.
//!
//! ```
//! use leasehold_core::{Client, Env, Memory, Result};
//! use leasehold_tracing::Tracing;
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<()> {
//!     let locks = Client::builder(Memory::new(Env::system())).add_observer(Tracing::new()).spawn()?;
//!     locks.mutex("inventory/42")?.lock().await?.release().await
//! }
//! ```
//! Everything has the target `leasehold`. `docs/reference/metrics.md` in the repository lists the spans, the logs and their fields.

mod holds;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Once};

use leasehold_core::observe::{
    EngineRequest, Event, Observer, OnWaitEnd, Wait, WaitOutcome, What, on_fence_refusal,
};
use leasehold_core::{Name, warnings};
use tracing::field::Empty;
use tracing::{Level, Span, debug, info_span, trace, warn};

use holds::HoldSpans;

const TARGET: &str = "leasehold";

/// An observer that turns a client's events into spans and logs; see
/// [`Builder::add_observer`](leasehold_core::Builder::add_observer). It also logs the process's [`warnings`], unless they have a handler.
#[derive(Debug, Default)]
pub struct Tracing {
    /// The engine's name; `None` until a client supplies it.
    engine: Option<Box<str>>,
    holds: HoldSpans,
}

/// Logs an event of a claim. The fields are evaluated only if the level is enabled.
macro_rules! log {
    ($self:ident, $level:ident, $event:ident, $($rest:tt)+) => {
        tracing::event!(
            target: TARGET,
            Level::$level,
            engine = $self.engine(),
            lock = $event.name.as_str(),
            claim = %$event.id,
            $($rest)+
        )
    };
}

impl Tracing {
    /// Creates the observer.
    pub fn new() -> Self {
        Self::default()
    }

    /// Logs the refusals of this process's fences from now on, each once. Building a client with this observer does that too, so
    /// only a process without a client needs to call it.
    pub fn log_fence_refusals() {
        static REGISTERED: Once = Once::new();
        REGISTERED.call_once(|| {
            on_fence_refusal(|lock| warn!(target: TARGET, lock, "fence refused a stale token"));
        });
    }

    fn engine(&self) -> Option<&str> {
        self.engine.as_deref()
    }

    fn log(&self, event: &Event<'_>) {
        match event.what {
            What::Queued { ahead } => log!(self, DEBUG, event, ahead, "queued"),
            What::Acquired { token, waited } => {
                log!(self, DEBUG, event, token = token.get(), ?waited, "lock acquired");
            }
            What::Released { held } => log!(self, DEBUG, event, ?held, "lock released"),
            What::Renewed { remaining } => log!(self, TRACE, event, ?remaining, "lease renewed"),
            What::RenewalFailed { remaining } => {
                log!(self, INFO, event, ?remaining, "renewal failed; retrying")
            }
            What::AtRisk { remaining } => log!(self, WARN, event, ?remaining, "lease at risk"),
            What::TokenUnread => log!(self, WARN, event, "fenced lock released without reading its token"),
            What::Role { leader } => log!(self, INFO, event, leader, "election role changed"),
            // The end of a wait is logged per call, and a loss with its reason.
            _ => {}
        }
    }
}

impl Observer for Tracing {
    fn observe(&self, event: &Event<'_>) {
        match event.what {
            What::Acquired { token, .. } => {
                let (engine, lock, token) = (self.engine(), event.name.as_str(), token.get());
                let span = info_span!(target: TARGET, "lock.hold", engine, lock, token, outcome = Empty);
                span.in_scope(|| self.log(event));
                self.holds.insert(event.id, span);
            }
            What::Released { .. } => self.holds.end(event.id, "released").in_scope(|| self.log(event)),
            What::Lost { .. } => self.observe_loss(event, "unknown"),
            _ => self.holds.get(event.id).in_scope(|| self.log(event)),
        }
    }

    fn observe_loss(&self, event: &Event<'_>, reason: &str) {
        if let What::Lost { held } = event.what {
            self.holds
                .end(event.id, "lost")
                .in_scope(|| log!(self, ERROR, event, ?held, reason, "lock lost"));
        }
    }

    fn observe_warning(&self, warning: &str) {
        warn!(target: TARGET, engine = self.engine(), "{warning}");
    }

    fn log_campaign(&self, message: &str, is_warning: bool) -> bool {
        if is_warning {
            self.observe_warning(message);
        } else {
            tracing::info!(target: TARGET, engine = self.engine(), "{message}");
        }
        true
    }

    fn connecting(&self, _engine: &str) {
        log_warnings();
    }

    fn for_engine(&self, engine: &str) -> Option<Arc<dyn Observer>> {
        log_warnings();
        Self::log_fence_refusals();
        Some(Arc::new(Self { engine: Some(engine.into()), holds: HoldSpans::default() }))
    }

    fn wait_began(&self, name: &Name) -> Option<OnWaitEnd> {
        let (engine, lock) = (self.engine(), name.as_str());
        let span = info_span!(target: TARGET, "lock.acquire", engine, lock, outcome = Empty, token = Empty);
        if span.is_disabled() {
            return None;
        }
        Some(Box::new(move |wait| record_outcome(&span, wait)))
    }

    fn wait_ended(&self, wait: &Wait<'_>) {
        let (engine, lock, waited) = (self.engine(), wait.name.as_str(), wait.waited);
        match wait.outcome {
            WaitOutcome::Acquired(_) => {}
            WaitOutcome::Failed(error) => {
                warn!(target: TARGET, engine, lock, ?waited, error = error.to_string(), "acquisition failed");
            }
            outcome => {
                debug!(target: TARGET, engine, lock, ?waited, outcome = outcome.as_str(), "lock not acquired")
            }
        }
    }

    fn request_ended(&self, request: &EngineRequest) {
        let EngineRequest { verb, duration, error, .. } = *request;
        let error = error.map(tracing::field::display);
        trace!(target: TARGET, engine = self.engine(), verb, ?duration, error, "engine request");
    }
}

fn log_warnings() {
    warnings::set_default_handler(|warning| warn!(target: TARGET, "{warning}"));
}

fn record_outcome(span: &Span, wait: &Wait<'_>) {
    span.record("outcome", wait.outcome.as_str());
    if let WaitOutcome::Acquired(token) = wait.outcome {
        span.record("token", token.get());
    }
}
