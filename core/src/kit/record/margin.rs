//! The option `takeover_margin`: when the server's clock may expire a claim that no client watches.

use std::time::Duration;

use super::StoredClaim;
use crate::engine::{Durability, Validity};
use crate::url::{EngineUrl, parse_duration};
use crate::{EngineInfo, Error, ErrorKind, Result};

/// The margin with which a client marks its claims. The server's clock must jump by more than this to end a lease early.
const MARK: Duration = Duration::from_secs(5 * 60);
/// A smaller margin would not cover the rounding of the server's clock to whole seconds.
const MARGIN_MIN: Duration = Duration::from_secs(1);

/// When a claim expires by the [server's clock](super::Store::server_clock), which lets a client that only tries replace a
/// crashed holder. The claim's TTL and a margin must have passed since any client [saw](StoredClaim::seen) its last renewal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum TakeoverMargin {
    /// The client [marks](StoredClaim::margin) its claims with a margin of five minutes, and takes over only marked claims.
    #[default]
    Marked,
    /// The client does not mark its claims, so their deadline is proven. It still takes over the marked claims of others.
    Off,
    /// The client takes over every claim with this margin, marked or not. It marks its own claims with this margin, or with
    /// five minutes if that is longer.
    Any(Duration),
}

impl TakeoverMargin {
    /// Removes the option `takeover_margin` from a URL, and parses it.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) unless it is `off` or a duration of at least a second.
    pub fn take(url: &mut EngineUrl) -> Result<Self> {
        let Some(text) = url.take("takeover_margin") else { return Ok(Self::Marked) };
        let why = match parse_duration(&text) {
            _ if text == "off" => return Ok(Self::Off),
            Ok(margin) if margin >= MARGIN_MIN => return Ok(Self::Any(margin)),
            Ok(_) => "is too short to cover clock errors",
            Err(_) => "is not a duration",
        };
        let message = format!(
            "`takeover_margin={text}` {why}; write at least `takeover_margin=1s`, or `takeover_margin=off`"
        );
        Err(Error::new(ErrorKind::InvalidInput, "engine URL", message))
    }

    /// The validity of a record engine with this option, and with the durability in `info`.
    pub fn validity(self, info: &EngineInfo) -> Validity {
        // A client of another replica may not see the renewals.
        match self == Self::Off && info.durability != Durability::AsyncReplicated {
            true => Validity::Proven,
            false => Validity::Estimated,
        }
    }

    /// The [mark](StoredClaim::margin) of the claims that this client joins or renews.
    pub(super) fn mark(self) -> Option<u32> {
        let margin = match self {
            Self::Marked => MARK,
            Self::Off => return None,
            Self::Any(margin) => margin.max(MARK),
        };
        Some(u32::try_from(margin.as_millis().div_ceil(1000)).unwrap_or(u32::MAX))
    }

    /// The margin with which this client expires `claim` by the server's clock; `None` if it must not.
    pub(super) fn of(self, claim: &StoredClaim) -> Option<Duration> {
        match self {
            // No work depends on a released claim.
            _ if claim.released => Some(Duration::ZERO),
            Self::Any(margin) => Some(margin),
            Self::Marked | Self::Off => claim.margin.map(|seconds| Duration::from_secs(seconds.into())),
        }
    }
}
