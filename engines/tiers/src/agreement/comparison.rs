//! Compares this client's home for a name with an earlier client's.
//!
//! Engine names mean nothing across files. Two names are one engine if the other client's announcement under its name is on this
//! client's engine, or else if their identities are equal.

use std::sync::Arc;

use leasehold_core::{Error, ErrorKind, Name, Result};

use crate::agreement::dispute::Stance;
use crate::agreement::notice::{self, is_local, known};
use crate::agreement::rivals::Rival;
use crate::agreement::watch::Watch;
use crate::config::Config;

/// A rival, and the engine on which it was seen.
pub(super) struct Meeting<'a> {
    pub(super) watches: &'a [Arc<Watch>],
    pub(super) here: &'a Watch,
    pub(super) rival: &'a Rival,
}

impl Meeting<'_> {
    /// Refuses a name that the rival places elsewhere.
    pub(super) fn check(&self, name: &Name, config: &Config) -> Result<()> {
        let rival = self.rival;
        let Some(own) = Stance::new(config, config.region.as_deref(), |name| self.is_own_here(name), name)
        else {
            return Ok(());
        };
        // A per-region name is meant to have a home in each region.
        let per_region = config.locate(name).is_ok_and(|at| config.routes[at.route].is_per_region());
        let region = if per_region { &config.region } else { &rival.config.region };
        let Some(theirs) =
            Stance::new(&rival.config, region.as_deref(), |name| self.is_rival_here(name), name)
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
        Err(self.here.tier.blame(Error::new(ErrorKind::Refused, "lock", message)))
    }

    fn watch(&self, name: &str) -> Option<&Watch> {
        self.watches.iter().map(|watch| &**watch).find(|watch| **watch.tier.name() == *name)
    }

    /// Whether this engine name of this client's means the engine of the meeting.
    fn is_own_here(&self, name: &str) -> bool {
        let (here, Some(other)) = (&self.here.tier, self.watch(name)) else { return false };
        here.is_known_same(&other.tier)
            || match (here.identity(), other.tier.identity()) {
                // A clone has the identity of its original.
                (Some(own), Some(others)) => own == others && here.proof(&other.tier) != Some(false),
                (None, None) => other.tier.known_record().is_some() && self.here.shows(other.digest()),
                _ => false,
            }
    }

    /// The same for an engine name of the rival's.
    fn is_rival_here(&self, name: &str) -> bool {
        let Rival { here, engines, digests, .. } = self.rival;
        let differs =
            known(engines, name).zip(known(engines, here)).is_some_and(|(a, b)| a != b && !is_local(a));
        let is_shown = || digests.get(name).is_some_and(|digest| self.here.shows(*digest));
        name == here || !differs && (is_shown() || self.is_own_here(name) && self.is_own_here(here))
    }

    /// False if this client's engine `own` is known not to be the rival's engine `theirs`.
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
            // Each host is meant to have its own.
            return true;
        }
        match identity.zip(others) {
            Some((identity, others)) => identity == others,
            // Under another name, the rival would have announced its routes on this engine.
            None => own == theirs || !watch.shows_clients(),
        }
    }
}
