//! The announcements that a client has read on one engine, and which of them came before its own. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::Moment;

use crate::agreement::announcement::{Own, Seen};
use crate::agreement::notice::{Identities, Notice};
use crate::config::{Config, RouteConfig};
use crate::connection::tier::OWN_TTL;

/// A client that yields reads every second, so a longer gap between two reads is an outage.
const GAP_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Rivals {
    pub(super) seen: BTreeMap<u64, Seen>,
    /// The digests that this client yields to.
    pub(super) seniors: BTreeSet<u64>,
    /// The clients whose routes this client compares with its own.
    pub(super) list: Vec<Arc<Rival>>,
    read_at: Option<Moment>,
    /// After an outage, seniors that are missing are remembered until this time, so that they can announce again.
    remember_until: Option<Moment>,
}

/// A client that may have come first.
pub(super) struct Rival {
    pub(super) config: Config,
    /// Its name for the engine on which it was seen.
    pub(super) here: String,
    pub(super) owner: Arc<str>,
    pub(super) engines: Identities,
    /// For each of its engine names, the digest that it announces there.
    pub(super) digests: BTreeMap<String, u64>,
    /// Its [`since`](Notice::since) if it has this client's routes. Only that can tell which of the two came first.
    pub(super) twin_since: Option<u64>,
}

impl Rivals {
    /// Takes in a new read. A newcomer yields to every announcement in it.
    pub(super) fn update(
        &mut self,
        mut seen: BTreeMap<u64, Seen>,
        own: &Notice,
        is_newcomer: bool,
        now: Moment,
    ) {
        let has_lapsed = self.seen.contains_key(&own.digest) && !seen.contains_key(&own.digest);
        let has_gap = self.read_at.replace(now).is_some_and(|at| now.since(at) > GAP_MAX);
        if !self.seniors.is_empty() && (has_lapsed || has_gap) {
            self.remember_until = Some(now + OWN_TTL);
        }
        if self.remember_until.is_some_and(|until| now < until) {
            for (digest, senior) in self.seniors.iter().filter_map(|digest| self.seen.remove_entry(digest)) {
                if !seen.get(&digest).is_some_and(Seen::is_complete) {
                    seen.insert(digest, senior);
                }
            }
        }
        let is_senior = |digest: u64, other: &Seen| {
            let yields = is_newcomer
                || self.seniors.contains(&digest)
                || seen.get(&own.digest).is_some_and(|own| own.yields_to(digest));
            if yields != other.yields_to(own.digest) {
                return yields;
            }
            // They announced at once, or did not see each other during an outage. A client without a notice will not yield now.
            let since = other.notices.iter().map(|(_, _, notice)| notice.since).min();
            since.is_none_or(|since| (since, digest) < (own.since, own.digest))
        };
        // A client whose announcement is incomplete is still to read the queue again, and then yields to this one.
        let others = seen.iter().filter(|(digest, other)| **digest != own.digest && other.is_complete());
        self.seniors =
            others.filter(|(digest, other)| is_senior(**digest, other)).map(|(digest, _)| *digest).collect();
        self.list = self.seniors.iter().flat_map(|digest| rivals(&seen[digest], None)).collect();
        self.list.extend(seen.get(&own.digest).into_iter().flat_map(|twins| rivals(twins, Some(own))));
        self.seen = seen;
    }
}

/// The clients that make this announcement. If it is also this client's `own`, only earlier ones whose engines may differ.
fn rivals(seen: &Seen, own: Option<&Notice>) -> Vec<Arc<Rival>> {
    let notices = seen.notices.iter().filter(|(_, _, notice)| {
        own.is_none_or(|own| notice.since < own.since && notice.engines != own.engines)
    });
    let mut clients: Vec<_> = notices
        .map(|(_, owner, notice)| (owner, notice.engines.clone(), own.map(|_| notice.since)))
        .collect();
    if own.is_none() && clients.is_empty() {
        clients.push((&seen.owner, Identities::new(), None));
    }
    let rival = |(owner, engines, twin_since): (&Arc<str>, _, _)| {
        let (config, here) = seen.routes()?;
        let names: BTreeSet<_> = config.routes.iter().flat_map(RouteConfig::engine_names).collect();
        let digests = names.into_iter().map(|name| (name.clone(), Own::new(&config, name).digest)).collect();
        Some(Arc::new(Rival { config, here, owner: Arc::clone(owner), engines, digests, twin_since }))
    };
    clients.into_iter().filter_map(rival).collect()
}
