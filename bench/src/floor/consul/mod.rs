//! Under Consul: its own recipe, `?acquire` and `?release`, by the bare HTTP library. No queue, no renewal, and no token.

mod bare;
mod herd;
mod pair;

use leasehold_core::{Error, ErrorKind};

use crate::entrant::{Entrant, Role};
use crate::load::Case;
use crate::site::Site;

/// The floor of whatever this URL names.
pub(super) fn of(site: &Site<'_>, case: Case) -> Option<Entrant> {
    let (servers, prefix) = (bare::Servers::of(site.url), site.prefix());
    match case {
        Case::Pair => Some(Entrant::opened("?acquire + ?release", Role::Floor, site.env, move |_| {
            pair::Pairs::open(servers.clone(), prefix.clone(), false)
        })),
        Case::Handoff => Some(Entrant::opened("?acquire herd", Role::Floor, site.env, move |load| {
            herd::Herd::open(servers.clone(), prefix.clone(), load)
        })),
        Case::Renew => None,
    }
}

/// The two transactions that our pair is, by the bare library: what the token and the queue cost the server.
pub(crate) fn transactions(site: &Site<'_>) -> Entrant {
    let (servers, prefix) = (bare::Servers::of(site.url), site.prefix());
    Entrant::opened("our transactions", Role::Peer, site.env, move |_| {
        pair::Pairs::open(servers.clone(), prefix.clone(), true)
    })
}

fn failed(source: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::new(ErrorKind::Unexpected, "floor", "bare Consul failed").with_source(source)
}

fn odd(what: &str) -> Error {
    Error::new(ErrorKind::Unexpected, "floor", format!("bare Consul answered `{what}`"))
}
