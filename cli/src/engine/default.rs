//! When the command may use the embedded engine although no option or variable names it.

use std::env;
use std::process::Command;

use super::source::{ENGINE, absolute};
use super::url::{abbreviated, is_service_address, is_sqlite};
use crate::exit::{Failure, USAGE};

/// The default engine's URL. Messages never advise setting [`ENGINE`] to it, because programs in the same environment may pass that
/// variable to their clients, which would then leave the shared engine.
pub(super) const URL: &str = "sqlite:";
/// The variable that chooses the engine of the libraries for Node and Spring.
const LIBRARY_URL: &str = "LEASEHOLD_URL";
/// Repeats the value of [`ENGINE`] if an enclosing `leasehold run` has set that to its default engine, which no user has chosen.
const INHERITED: &str = "LEASEHOLD_DEFAULT_ENGINE";

/// Tells a `leasehold` inside `command` whether the exported URL is only the default.
pub(super) fn export(command: &mut Command, default_url: Option<String>) {
    match default_url {
        Some(url) => command.env(INHERITED, url),
        None => command.env_remove(INHERITED),
    };
}

/// Whether this value of [`ENGINE`] is the default engine of an enclosing `leasehold run`.
pub(super) fn is_inherited(url: &str) -> bool {
    env::var_os(INHERITED).is_some_and(|inherited| inherited == url)
}

/// The refusal of a job or an election on the default engine, where every host would run it.
pub(super) fn unnamed(what: &str) -> Failure {
    let message = format!(
        "{what} needs a named engine, because each host and user has a default engine of its own; set {ENGINE} to the URL of a \
         server that all hosts share, or pass `--engine {URL}` for one user on one machine"
    );
    Failure::new(USAGE, message)
}

/// Refuses the default engine at `url` if the libraries in this environment lock elsewhere. The lock service may find its own
/// address there.
pub(super) fn check_library_url(url: &str, is_service: bool) -> Result<(), Failure> {
    let other = env::var_os(LIBRARY_URL).unwrap_or_default();
    let other = other.to_string_lossy();
    let other = other.trim();
    let is_address = is_service_address(other);
    // No other process can share the locks of `memory:`.
    if other.is_empty()
        || other.starts_with("memory:")
        || is_service && is_address
        || is_sqlite(other) && is_same_file(other, url)
    {
        return Ok(());
    }
    let (named, remedy) = if is_address {
        ("a lock service".into(), "`leasehold://HOST:PORT`, or `leaseholds://HOST:PORT` with TLS,")
    } else {
        (format!("the engine `{}`", abbreviated(other)), "the same URL")
    };
    let message = format!(
        "{LIBRARY_URL} names {named}, but the command does not read that variable, and its default engine has other locks; set \
         {ENGINE} to {remedy} to share those locks, or pass `--engine {URL}` to keep the default"
    );
    Err(Failure::new(USAGE, message))
}

/// Whether two SQLite URLs have the same path.
fn is_same_file(one: &str, other: &str) -> bool {
    absolute(one).split('?').next() == absolute(other).split('?').next()
}
