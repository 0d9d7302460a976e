//! The URL options that all engines on AWS have.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use leasehold_core::Result;
use leasehold_core::kit::record::TakeoverMargin;
use leasehold_core::tls::{self, Mode, Tls};
use leasehold_core::url::{EngineUrl, decode, format_duration, parse_duration};

use crate::error::refuse;
use crate::{CA_BUNDLE, Endpoint};

/// Faster polling would add cost without finding a release sooner.
const POLL_MIN: Duration = Duration::from_millis(10);

/// The URL options that all AWS engines share. A field is `None` if its option is not set.
#[derive(Debug)]
pub struct Options {
    /// `region`.
    pub region: Option<String>,
    /// `endpoint`, as [`Endpoint::parse`] returns it.
    pub endpoint: Option<String>,
    /// `ca`, `cert` and `key`.
    pub tls: Tls,
    /// `sslmode`.
    pub tls_mode: Option<Mode>,
    /// The value of [`CA_BUNDLE`].
    pub ca_bundle: Option<PathBuf>,
    /// `profile`.
    pub profile: Option<String>,
    /// `poll`.
    pub poll: Option<Duration>,
    /// `timeout`.
    pub timeout: Option<Duration>,
    /// `takeover_margin`.
    pub takeover_margin: TakeoverMargin,
}

impl Options {
    /// Removes the options from a URL, and parses them. `has_key` says whether the URL has an access key.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) for an invalid value.
    pub fn take(url: &mut EngineUrl, has_key: bool) -> Result<Self> {
        let region = url.take("region").filter(|region| !region.is_empty());
        let endpoint = url.take_any(&["endpoint", "endpoint_url", "endpoint-url"]);
        let endpoint = endpoint.as_deref().map(Endpoint::parse).transpose()?;
        let tls = tls::Options::take(url)?;
        let profile = url.take("profile");
        if profile.is_some() && has_key {
            return Err(refuse("the engine URL has both a key and `profile`; remove one of them"));
        }
        let poll = url.take("poll").as_deref().map(parse_duration).transpose()?;
        if let Some(poll) = poll.filter(|poll| *poll < POLL_MIN) {
            return Err(refuse(format!(
                "`poll={}` is too short, because every poll is a request; write at least `poll={POLL_MIN:?}`",
                format_duration(poll)
            )));
        }
        let timeout = url.take("timeout").as_deref().map(parse_duration).transpose()?;
        if timeout.is_some_and(|timeout| timeout.is_zero()) {
            return Err(refuse("a `timeout` of zero leaves no time for an answer; write `timeout=3s`"));
        }
        Ok(Self {
            region,
            endpoint,
            tls: tls.files,
            tls_mode: tls.mode,
            ca_bundle: url.variable(CA_BUNDLE).map(PathBuf::from),
            profile,
            poll,
            timeout,
            takeover_margin: TakeoverMargin::take(url)?,
        })
    }
}

/// Decodes the `KEY:SECRET` before the `@` of a URL. `form` is an example of the engine's URL with a key, which the error shows.
///
/// # Errors
/// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) if one of the two is missing.
pub fn access_key(login: &str, form: impl fmt::Display) -> Result<(String, String)> {
    match login.split_once(':') {
        Some((key, secret)) if !key.is_empty() && !secret.is_empty() => Ok((decode(key)?, decode(secret)?)),
        _ => Err(refuse(format!("expected an access key and its secret before the `@`: {form}"))),
    }
}
