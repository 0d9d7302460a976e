//! Encodes a client's routes as the payloads of claims, and decodes those of other clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leasehold_core::ClaimId;
use leasehold_core::claim::PAYLOAD_BYTES_MAX;
use leasehold_core::engine::ClaimView;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh64::xxh64;

use crate::agreement::notice::{Notice, json};
use crate::config::{Config, Move, Placement, RouteConfig};
use crate::schema::pattern::StoredPattern;

/// The most bytes of route text in one payload. The rest of the payload is reserved for its header.
const PART_BYTES: usize = PAYLOAD_BYTES_MAX - 32 - 17 * SENIORS_MAX;
/// The most *seniors* that a payload lists. A senior is an earlier announcement to which this one yields. An announcement with
/// more seniors lists `*`, and yields to all others.
const SENIORS_MAX: usize = 4;
/// Routes beyond this many bytes are not announced. The announced routes are still correct for their names, because the first
/// matching route applies.
const TEXT_BYTES_MAX: usize = 16 * PART_BYTES;

/// What a client announces on one engine.
#[derive(Serialize, Deserialize)]
struct Text {
    /// The client's own name, from its configuration, for the engine that stores this announcement.
    here: String,
    /// The client's region, if a route depends on it.
    region: Option<String>,
    routes: Vec<(StoredPattern, Placement, Option<Move>)>,
}

/// This client's announcement on one engine.
pub(super) struct OwnRoutes {
    pub(super) digest: u64,
    parts: Vec<String>,
}

/// An announcement as it was read from an engine. All clients with the same routes share one.
pub(super) struct SeenRoutes {
    /// Each announcing client's `Notice` (the part of the announcement that differs between those clients), with the id and the
    /// owner of its claim, in queue order.
    pub(super) notices: Vec<(ClaimId, Arc<str>, Notice)>,
    pub(super) owner: Arc<str>,
    parts: BTreeMap<usize, String>,
    count: usize,
    seniors: BTreeSet<String>,
}

impl OwnRoutes {
    pub(super) fn new(config: &Config, here: &str) -> Self {
        let mut bytes = 0;
        let routes = config.routes.iter().map(|route| {
            (StoredPattern(route.pattern.clone()), sorted(&route.placement), route.moving.clone())
        });
        let routes = routes.take_while(|route| {
            bytes += json(route).len() + 1;
            bytes <= TEXT_BYTES_MAX
        });
        let region = config.region.clone().filter(|_| config.routes.iter().any(RouteConfig::is_per_region));
        let text = json(&Text { here: here.to_owned(), region, routes: routes.collect() });
        let (digest, mut parts, mut rest) = (xxh64(text.as_bytes(), 0), Vec::new(), text.as_str());
        while !rest.is_empty() {
            let (part, after) = rest.split_at(rest.floor_char_boundary(PART_BYTES));
            parts.push(part.to_owned());
            rest = after;
        }
        Self { digest, parts }
    }

    /// The payloads to announce. Each lists `seniors`, the digests of the announcements to which this client yields, so that
    /// later clients with the same routes yield to them too.
    pub(super) fn payloads(&self, seniors: &BTreeSet<u64>) -> Vec<String> {
        let seniors = match seniors.len() {
            0 => "-".to_owned(),
            1..=SENIORS_MAX => {
                seniors.iter().map(|digest| format!("{digest:016x}")).collect::<Vec<_>>().join(",")
            }
            _ => "*".to_owned(),
        };
        let (digest, count) = (self.digest, self.parts.len());
        self.parts
            .iter()
            .enumerate()
            .map(|(at, part)| format!("{digest:016x} {seniors} {at} {count} {part}"))
            .collect()
    }
}

fn sorted(placement: &Placement) -> Placement {
    let mut placement = placement.clone();
    match &mut placement {
        Placement::Global(engines) => engines.sort(),
        Placement::Regional(regions) => regions.values_mut().for_each(|engines| engines.sort()),
    }
    placement
}

/// Decodes the announcements from the claims in a queue. The key of each is its *digest*, the hash of its text. Claims in another
/// format are skipped.
pub(super) fn read(claims: &[ClaimView]) -> BTreeMap<u64, SeenRoutes> {
    let mut all = BTreeMap::new();
    for claim in claims {
        let Some((digest, seniors, at, count, part)) = claim.meta.payload.as_deref().and_then(split_payload)
        else {
            continue;
        };
        let owner = Arc::clone(&claim.meta.owner);
        let seen = all.entry(digest).or_insert(SeenRoutes {
            notices: Vec::new(),
            owner,
            parts: BTreeMap::new(),
            seniors: BTreeSet::new(),
            count,
        });
        seen.seniors.extend(seniors.split(',').map(str::to_owned));
        seen.parts.insert(at, part.to_owned());
    }
    for claim in claims {
        if let Some(notice) = claim.meta.payload.as_deref().and_then(Notice::parse)
            && let Some(seen) = all.get_mut(&notice.digest)
        {
            seen.notices.push((claim.id, Arc::clone(&claim.meta.owner), notice));
        }
    }
    all
}

fn split_payload(payload: &str) -> Option<(u64, &str, usize, usize, &str)> {
    let mut fields = payload.splitn(5, ' ');
    let digest = u64::from_str_radix(fields.next()?, 16).ok()?;
    Some((digest, fields.next()?, fields.next()?.parse().ok()?, fields.next()?.parse().ok()?, fields.next()?))
}

impl SeenRoutes {
    pub(super) fn yields_to(&self, digest: u64) -> bool {
        self.seniors.contains("*") || self.seniors.contains(&format!("{digest:016x}"))
    }

    pub(super) fn is_complete(&self) -> bool {
        self.parts.len() == self.count
    }

    /// The announced routes, and the name that they use for the engine on which they were announced.
    pub(super) fn routes(&self) -> Option<(Config, String)> {
        let text: Text =
            serde_json::from_str(&self.parts.values().map(String::as_str).collect::<String>()).ok()?;
        let route = |(StoredPattern(pattern), placement, moving)| RouteConfig {
            moving,
            ..RouteConfig::new(pattern, placement)
        };
        let routes = text.routes.into_iter().map(route).collect();
        Some((Config { region: text.region, routes, ..Config::default() }, text.here))
    }
}
