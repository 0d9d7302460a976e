//! `leasehold serve` and `leasehold token`. Every build parses their arguments; only one with the feature `server` runs them.

#[cfg_attr(not(feature = "server"), allow(dead_code))]
mod args;
#[cfg(feature = "server")]
mod logging;
#[cfg(feature = "server")]
mod runtime;
#[cfg(feature = "server")]
mod serve;
#[cfg(feature = "server")]
mod token;

#[cfg(not(feature = "server"))]
pub(crate) use absent::{serve, token};
pub(crate) use args::{ServeArgs, TokenArgs};
#[cfg(feature = "server")]
pub(crate) use {serve::serve, token::token};

#[cfg(not(feature = "server"))]
mod absent {
    use super::{ServeArgs, TokenArgs};
    use crate::engine::EngineArgs;
    use crate::exit::{End, Failure, USAGE};

    const MESSAGE: &str =
        "this build of leasehold has no lock service; install it with the Cargo feature `server`";

    pub(crate) fn serve(_: &EngineArgs, _: &ServeArgs) -> Result<End, Failure> {
        Err(Failure::new(USAGE, MESSAGE))
    }

    pub(crate) fn token(_: &TokenArgs) -> Result<End, Failure> {
        Err(Failure::new(USAGE, MESSAGE))
    }
}
