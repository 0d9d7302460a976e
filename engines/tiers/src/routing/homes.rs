//! The homes of one route in one region. A move has one for each pair of an old and a new shard, so most of them are created only
//! when a name needs them.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use crate::routing::home::{Home, ResolvedRoute, position};

/// The index of an old engine and of a new engine in their route.
pub(super) type Pair = (usize, usize);

/// Values that are created on first use.
type Cells<T> = OnceLock<Box<[OnceLock<T>]>>;

pub(super) struct Homes {
    pub(super) region: Option<String>,
    pub(super) resolved: Arc<ResolvedRoute>,
    /// Homes that together have each old and each new engine.
    samples: BTreeMap<Pair, Arc<Home>>,
    /// The other homes, by old engine and then by new engine.
    others: Box<[Cells<Arc<Home>>]>,
}

impl Homes {
    pub(super) fn new(
        region: Option<&str>,
        resolved: Arc<ResolvedRoute>,
        create: impl Fn(Pair) -> Arc<Home>,
    ) -> Self {
        let (from, to) = (&resolved.engines, resolved.targets());
        // A shard that stays is paired with itself. One that leaves or arrives can exchange names with any shard.
        let old = (0..from.len()).map(|old| (old, position(to, from[old].name()).unwrap_or(old % to.len())));
        let new = (0..to.len()).map(|new| (position(from, to[new].name()).unwrap_or(new % from.len()), new));
        let mut samples = BTreeMap::new();
        for pair in old.chain(new) {
            samples.entry(pair).or_insert_with(|| create(pair));
        }
        let others = from.iter().map(|_| OnceLock::new()).collect();
        Self { region: region.map(str::to_owned), resolved, samples, others }
    }

    pub(super) fn samples(&self) -> impl Iterator<Item = &Arc<Home>> {
        self.samples.values()
    }

    /// The home of the names that are on the engine `old` before the move, and on `new` after it.
    pub(super) fn get(&self, old: &str, new: &str, create: impl Fn(Pair) -> Arc<Home>) -> Option<&Arc<Home>> {
        let to = self.resolved.targets();
        let pair = (position(&self.resolved.engines, old)?, position(to, new)?);
        Some(self.samples.get(&pair).unwrap_or_else(|| {
            let row = self.others[pair.0].get_or_init(|| to.iter().map(|_| OnceLock::new()).collect());
            row[pair.1].get_or_init(|| create(pair))
        }))
    }
}
