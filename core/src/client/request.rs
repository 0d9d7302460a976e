//! A caller's lock request, and its validation before anything is sent.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::claim::{CAPACITY_MAX, PAYLOAD_BYTES_MAX, RESERVATION_MARK};
use crate::client::Client;
use crate::clock::nanos;
use crate::engine::{ClockKind, EngineInfo};
use crate::error::{Error, ErrorKind, Result};
use crate::lock::IdMark;
use crate::name::Name;
use crate::route::Route;
use crate::url::format_duration;

/// How errors spell the option `fenced`, if the program is not written in Rust. Not part of the stable API.
#[doc(hidden)]
pub static FENCED_OPTION: OnceLock<&str> = OnceLock::new();

/// How long a caller is willing to wait.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Timeout {
    /// The caller does not wait in the queue. This is a try.
    Zero,
    /// A try that waits at most this long for the engine's answer. A call for several locks uses this. If the lock is busy,
    /// that call waits for it in a later request, so no timeout is reported to the observers.
    Probe(Duration),
    /// The caller waits for at most this long.
    After(Duration),
    /// The caller waits without a limit.
    Never,
}

impl Timeout {
    pub(crate) fn is_bounded(self) -> bool {
        !matches!(self, Self::Never)
    }

    pub(super) fn is_try(self) -> bool {
        matches!(self, Self::Zero | Self::Probe(_))
    }

    pub(super) fn is_probe(self) -> bool {
        matches!(self, Self::Probe(_))
    }
}

/// What a caller asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request<'a> {
    pub(crate) name: &'a Name,
    pub(crate) capacity: u32,
    pub(crate) weight: u32,
    pub(crate) terms: &'a Terms,
}

/// The options of a hold that a caller may set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Terms {
    pub(crate) ttl: Option<Duration>,
    pub(crate) at_least: Duration,
    pub(crate) at_most: Option<Duration>,
    pub(crate) payload: Option<Arc<str>>,
    pub(crate) fenced: bool,
    pub(crate) takes_over: bool,
    /// Whether this lock is one of several that a single call acquires. That call applies a test's injected faults itself.
    pub(crate) is_part: bool,
    /// Whether the payload may have the [mark of a reservation](RESERVATION_MARK).
    pub(crate) may_reserve: bool,
}

impl Terms {
    /// Whether they make a reservation with an owner id. The client never withdraws such a claim.
    pub(crate) fn has_owner_id(&self) -> bool {
        IdMark::of(self.payload.as_deref()).is_some()
    }
}

impl Client {
    /// Validates a request before anything is sent. Returns the TTL to ask for, and the maximum hold.
    pub(crate) fn terms(&self, request: Request<'_>) -> Result<(Duration, Option<Duration>)> {
        request.check(self.route(request.name)?.as_deref(), &self.shared().info, self.shared().ttl)
    }
}

impl Request<'_> {
    /// Checks the request against its route, or against `info` if it has no route. Returns the TTL to ask for, and the
    /// maximum hold.
    pub(crate) fn check(
        self,
        route: Option<&Route>,
        info: &EngineInfo,
        default_ttl: Duration,
    ) -> Result<(Duration, Option<Duration>)> {
        let info = route.map_or(info, |route| &route.info);
        let refuse = |kind, message: String| Err(Error::new(kind, "lock", message).with("lock", self.name));
        let bad = |message: String| refuse(ErrorKind::InvalidInput, message);
        if self.capacity == 0 || self.capacity > CAPACITY_MAX {
            return bad(format!("a semaphore has 1 to {CAPACITY_MAX} permits, not {}", self.capacity));
        }
        if self.weight == 0 || self.weight > self.capacity {
            return bad(format!(
                "cannot acquire {} of {} permits; ask for 1 to {1}",
                self.weight, self.capacity
            ));
        }
        if self.capacity > 1 && !info.shared {
            let message = format!("the engine `{}` has only whole locks, no readers or permits", info.engine);
            return refuse(ErrorKind::Unsupported, message);
        }
        let ttl = match route {
            Some(route) => self.apply_route(route, default_ttl)?,
            None => self.terms.ttl.unwrap_or(default_ttl),
        };
        // On an engine with sessions, the server sets the range of TTLs, so a route's range is unknown until it has
        // connected. The router checks the TTL at that point.
        let is_range_known = info.clock != ClockKind::Session || route.is_none_or(|route| route.connected);
        if is_range_known && (ttl < info.ttl_min || ttl > info.ttl_max) {
            return bad(format!(
                "a TTL of {} is outside what the engine `{}` offers; use {} to {}",
                format_duration(ttl),
                info.engine,
                format_duration(info.ttl_min),
                format_duration(info.ttl_max)
            ));
        }
        if !self.terms.at_least.is_zero() && !info.at_least {
            return refuse(
                ErrorKind::Unsupported,
                format!("the engine `{}` has no at-least hold", info.engine),
            );
        }
        if self.terms.at_least > info.ttl_max {
            return bad(format!(
                "an at-least hold of {} is over the limit of {}",
                format_duration(self.terms.at_least),
                format_duration(info.ttl_max)
            ));
        }
        if let Some(most) = self.terms.at_most.filter(|&most| most < info.ttl_min) {
            return bad(format!(
                "an at-most hold of {} is less than {}, the engine's shortest TTL",
                format_duration(most),
                format_duration(info.ttl_min)
            ));
        }
        if let Some(payload) = self.terms.payload.as_deref().filter(|p| p.len() > PAYLOAD_BYTES_MAX) {
            return bad(format!(
                "a payload of {} bytes is over the limit of {PAYLOAD_BYTES_MAX}",
                payload.len()
            ));
        }
        if !self.terms.may_reserve
            && self.terms.payload.as_deref().is_some_and(|text| text.starts_with(RESERVATION_MARK))
        {
            return bad(format!(
                "only a reservation's payload starts with `{RESERVATION_MARK}`; use other text"
            ));
        }
        // If the maximum hold is shorter than the TTL, ask only for the maximum hold.
        let short = self.terms.at_most.map_or(ttl, |most| ttl.min(most.max(info.ttl_min)));
        Ok((round_up(short, info.ttl_step), self.terms.at_most))
    }

    /// Checks the request against the rules of its route, and returns its TTL.
    fn apply_route(self, route: &Route, default_ttl: Duration) -> Result<Duration> {
        let refuse = |why: String| {
            let message = format!("the route `{}` {why}", route.pattern);
            Err(Error::new(ErrorKind::InvalidInput, "lock", message).with("lock", self.name))
        };
        if route.fencing_required && !self.terms.fenced {
            let option = FENCED_OPTION.get().unwrap_or(&".fenced()");
            return refuse(format!(
                "requires fencing; have the storage check the token, and declare that with `{option}` on the lock, or \
                 `--fenced` on the command line"
            ));
        }
        if route.fencing_required && !matches!(self.capacity, 1 | CAPACITY_MAX) {
            return refuse("requires fencing, and a fence cannot check a semaphore's permits; give the semaphore another route".into());
        }
        let max = route.max_ttl.unwrap_or(Duration::MAX);
        match self.terms.ttl {
            Some(ttl) if ttl > max => refuse(format!(
                "allows a TTL of at most {}, not {}; use a shorter TTL, or raise the route's `max_ttl`",
                format_duration(max),
                format_duration(ttl)
            )),
            ttl => Ok(ttl.or(route.ttl).unwrap_or(default_ttl.min(max))),
        }
    }
}

/// Rounds `ttl` up to a multiple of `step`. Nearly every TTL is such a multiple already.
fn round_up(ttl: Duration, step: Duration) -> Duration {
    let (ttl, step) = (nanos(ttl), nanos(step).max(1));
    Duration::from_nanos(ttl.div_ceil(step).saturating_mul(step))
}
