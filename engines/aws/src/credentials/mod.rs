//! Finds and caches the credentials.
//!
//! - `signer`: signs requests with the current credentials.
//! - `cache`: keeps them, and refreshes them in the background.
//! - `provider`: fetches them from their source.
//! - `choice`: chooses that source.
//! - `io`: the providers' access to variables, files, commands and HTTP.

mod cache;
mod choice;
mod io;
mod provider;
mod signer;

use reqsign_core::Error;

use crate::Settings;
use crate::environment::variable;
use crate::error::causes;
use leasehold_core::examine::Finding;
use leasehold_core::examine::Severity;

pub(crate) use signer::Signer;

/// Returns a warning if keys in variables override a profile that a variable names.
pub(crate) fn warning(settings: &Settings<'_>) -> Option<Finding> {
    let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_PROFILE"];
    let is_ignored = settings.login.is_none()
        && settings.profile.is_none()
        && names.into_iter().all(|name| variable(name).is_some());
    is_ignored.then(|| {
        Finding::new(
            "rights",
            Severity::Warning,
            "AWS_PROFILE is ignored because AWS_ACCESS_KEY_ID is set",
            "unset one of them, or add `profile=` to the engine URL",
        )
    })
}

fn reworded(error: &Error, message: String) -> Error {
    Error::config_invalid(message).set_retryable(error.is_retryable())
}

fn in_profile(name: &str, error: &Error) -> Error {
    reworded(error, format!("cannot use the AWS profile `{name}`: {}", causes(error)))
}
