//! The announcements that a client has read on one engine, and which of them came before its own. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::Moment;

use crate::agreement::announcement::{OwnRoutes, SeenRoutes};
use crate::agreement::notice::{Identities, Notice};
use crate::config::{Config, RouteConfig};
use crate::connection::tier::OWN_TTL;

/// A client that yields to another reads the announcements every second, so if two of its reads are further apart than this,
/// there has been an outage.
const GAP_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Rivals {
    pub(super) seen: BTreeMap<u64, SeenRoutes>,
    /// The *seniors*: the digests of the earlier announcements to which this client yields. A digest is the hash of an
    /// announcement's routes. To *yield* is to refuse the lock names that the earlier announcement routes differently.
    pub(super) seniors: BTreeSet<u64>,
    /// The clients whose routes this client compares with its own.
    pub(super) list: Vec<Arc<Rival>>,
    read_at: Option<Moment>,
    /// After an outage, this client keeps yielding to earlier announcements that have disappeared from the engine until this
    /// time, so that their clients have time to announce again.
    remember_until: Option<Moment>,
}

/// Another client that may have started before this one, and whose routes would then take precedence.
pub(super) struct Rival {
    pub(super) config: Config,
    /// The rival's name for the engine on which its announcement was read.
    pub(super) here: String,
    pub(super) owner: Arc<str>,
    pub(super) engines: Identities,
    /// For each of the rival's engine names, the digest of the announcement that the rival makes on that engine.
    pub(super) digests: BTreeMap<String, u64>,
    /// The rival's [`since`](Notice::since), if the rival has the same routes as this client. Their digests are then equal, so
    /// only this time can tell which of the two came first.
    pub(super) peer_since: Option<u64>,
}

impl Rivals {
    /// Updates the seniors and the rivals from a new read of the announcements. With `is_newcomer`, this client yields to every
    /// announcement that it has read, unless that one also yields to it.
    pub(super) fn update(
        &mut self,
        mut seen: BTreeMap<u64, SeenRoutes>,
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
                if !seen.get(&digest).is_some_and(SeenRoutes::is_complete) {
                    seen.insert(digest, senior);
                }
            }
        }
        let is_senior = |digest: u64, other: &SeenRoutes| {
            let yields = is_newcomer
                || self.seniors.contains(&digest)
                || seen.get(&own.digest).is_some_and(|own| own.yields_to(digest));
            if yields != other.yields_to(own.digest) {
                return yields;
            }
            // Both clients yield or neither does, because they announced at the same time or did not see each other during an
            // outage. The earlier `since` wins. So does a client that announces no `Notice`, because it cannot yield.
            let since = other.notices.iter().map(|(_, _, notice)| notice.since).min();
            since.is_none_or(|since| (since, digest) < (own.since, own.digest))
        };
        // An announcement is ignored if some of its claims are not in the queue yet. Its client has yet to read the queue again,
        // and will then yield to this client.
        let others = seen.iter().filter(|(digest, other)| **digest != own.digest && other.is_complete());
        self.seniors =
            others.filter(|(digest, other)| is_senior(**digest, other)).map(|(digest, _)| *digest).collect();
        self.list = self.seniors.iter().flat_map(|digest| rivals(&seen[digest], None)).collect();
        self.list.extend(seen.get(&own.digest).into_iter().flat_map(|peers| rivals(peers, Some(own))));
        self.seen = seen;
    }
}

/// The clients that make this announcement. If this client makes it too, `own` is its notice, and the result has only the earlier
/// clients whose engine identities differ from those in `own`.
fn rivals(seen: &SeenRoutes, own: Option<&Notice>) -> Vec<Arc<Rival>> {
    let notices = seen.notices.iter().filter(|(_, _, notice)| {
        own.is_none_or(|own| notice.since < own.since && notice.engines != own.engines)
    });
    let mut clients: Vec<_> = notices
        .map(|(_, owner, notice)| (owner, notice.engines.clone(), own.map(|_| notice.since)))
        .collect();
    if own.is_none() && clients.is_empty() {
        clients.push((&seen.owner, Identities::new(), None));
    }
    let rival = |(owner, engines, peer_since): (&Arc<str>, _, _)| {
        let (config, here) = seen.routes()?;
        let names: BTreeSet<_> = config.routes.iter().flat_map(RouteConfig::engine_names).collect();
        let digests =
            names.into_iter().map(|name| (name.clone(), OwnRoutes::new(&config, name).digest)).collect();
        Some(Arc::new(Rival { config, here, owner: Arc::clone(owner), engines, digests, peer_since }))
    };
    clients.into_iter().filter_map(rival).collect()
}
