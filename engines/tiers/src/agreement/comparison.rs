//! Compares how this client and an earlier client route a lock name.
//!
//! Two configurations may have different names for the same engine, so the names alone cannot be compared. Each client writes a
//! separate announcement of its routes to each of its engines. An engine of the other client counts as the same as one of this
//! client's if the announcement for it shows up on this client's engine. Failing that, they count as the same if they have the
//! same *identity*, a random number that each engine stores.

use std::sync::Arc;

use leasehold_core::{Error, ErrorKind, Name, Result};

use crate::agreement::dispute::Routing;
use crate::agreement::notice::{self, is_local, known};
use crate::agreement::rivals::Rival;
use crate::agreement::watch::Watch;
use crate::config::Config;

/// A comparison with one *rival*: another client that may have started earlier, and whose routes then take precedence. `here` is
/// this client's watch of the engine on which it read the rival's announcement.
pub(super) struct Comparison<'a> {
    pub(super) watches: &'a [Arc<Watch>],
    pub(super) here: &'a Watch,
    pub(super) rival: &'a Rival,
}

impl Comparison<'_> {
    /// Fails if the rival routes this lock name in a way that conflicts with this client's `config`.
    pub(super) fn check(&self, name: &Name, config: &Config) -> Result<()> {
        let rival = self.rival;
        let Some(own) = Routing::new(config, config.region.as_deref(), |name| self.is_own_here(name), name)
        else {
            return Ok(());
        };
        // On a per-region route, each region has its own lock for a name by design. So the rival's routes are evaluated for this
        // client's region.
        let per_region = config.locate(name).is_ok_and(|at| config.routes[at.route].is_per_region());
        let region = if per_region { &config.region } else { &rival.config.region };
        let Some(theirs) =
            Routing::new(&rival.config, region.as_deref(), |name| self.is_rival_here(name), name)
        else {
            return Ok(());
        };
        // A client does not connect to the engines of other regions, so it knows nothing about them.
        let is_unknown = per_region && rival.config.region.is_some() && rival.config.region != config.region;
        let may_meet = is_unknown
            || own.is_here() && theirs.is_here()
            || own
                .engines
                .iter()
                .any(|own| theirs.engines.iter().any(|theirs| self.may_be_same(own, theirs)));
        if may_meet && !own.disputes(&theirs) {
            return Ok(());
        }
        let other = if own.engines == theirs.engines && !may_meet {
            ", which is another engine in its file"
        } else {
            ""
        };
        let message = format!(
            "routes disagree, which could give this lock two holders: this client holds it {}, and the running client `{}` \
             {}{other}. Give all clients the same routes, and change a route's engines with a `move`, one phase at a time",
            own.description,
            rival.owner.escape_debug(),
            theirs.description.escape_debug()
        );
        Err(self.here.tier.label(Error::new(ErrorKind::Refused, "lock", message)))
    }

    fn watch(&self, name: &str) -> Option<&Watch> {
        self.watches.iter().map(|watch| &**watch).find(|watch| **watch.tier.name() == *name)
    }

    /// Whether `name`, an engine name in this client's configuration, means the engine on which the rival was seen.
    fn is_own_here(&self, name: &str) -> bool {
        let (here, Some(other)) = (&self.here.tier, self.watch(name)) else { return false };
        here.is_known_same(&other.tier)
            || match (here.identity(), other.tier.identity()) {
                // Two engines with the same stored identity count as one, unless a test lock (`Tier::is_same`) has shown that
                // they differ. They can differ because a clone has the identity of its original.
                (Some(own), Some(others)) => own == others && here.proof(&other.tier) != Some(false),
                (None, None) => other.tier.known_record().is_some() && self.here.shows(other.digest()),
                _ => false,
            }
    }

    /// Whether `name`, an engine name in the rival's configuration, means the engine on which the rival was seen.
    fn is_rival_here(&self, name: &str) -> bool {
        let Rival { here, engines, digests, .. } = self.rival;
        let differs =
            known(engines, name).zip(known(engines, here)).is_some_and(|(a, b)| a != b && !is_local(a));
        let is_shown = || digests.get(name).is_some_and(|digest| self.here.shows(*digest));
        name == here || !differs && (is_shown() || self.is_own_here(name) && self.is_own_here(here))
    }

    /// Whether this client's engine `own` may be the same as the rival's engine `theirs`. Returns false only if they are known to
    /// differ.
    fn may_be_same(&self, own: &str, theirs: &str) -> bool {
        let (Some(watch), rival) = (self.watch(own), self.rival) else { return true };
        if rival.digests.get(theirs).is_some_and(|digest| *digest != watch.digest() && watch.shows(*digest)) {
            return true;
        }
        let identity = notice::identity(&watch.tier).filter(|identity| !identity.is_empty());
        let others = known(&rival.engines, theirs);
        if identity.as_deref().is_some_and(is_local)
            && others.is_none_or(is_local)
            && !watch.is_on_host_of(&rival.owner)
        {
            // The engine is host-local and the rival runs on another host, so their engines differ by design.
            return true;
        }
        match identity.zip(others) {
            Some((identity, others)) => identity == others,
            // If either identity is unknown, engines with equal names count as the same. Engines with different names count as
            // different, because if the rival used this engine, the check above would have found its announcement on it. That
            // argument holds only if this client can read the announcements on this engine.
            None => own == theirs || !watch.shows_clients(),
        }
    }
}
