//! Gives each engine a [`Lane`], and each pair of engines on which the phase `both` of a move holds locks.
//!
//! A lane costs a client about 40 KB, and a move of many shards has thousands of pairs. If there are more than [`PAIRS_MAX`],
//! engines that are adjacent by name share their lanes, so one that hangs also delays the moving names of the others.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_core::route::Lane;

use crate::config::Phase;
use crate::connection::tier::Tier;
use crate::routing::home::{ResolvedRoute, position};

/// The most lanes for pairs of engines.
const PAIRS_MAX: usize = 256;

/// The indexes in [`Lanes::tiers`] of the first and the last engine that hold a lock.
type Holders = (usize, usize);

#[derive(Default)]
pub(super) struct Lanes {
    pub(super) all: Vec<Lane>,
    /// All engines, sorted by name.
    tiers: Vec<Tier>,
    /// How many adjacent engines share the lanes of their pairs.
    width: usize,
    by_key: BTreeMap<Key, usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    One(usize),
    Two(usize, usize),
}

impl Key {
    fn new((old, new): Holders, width: usize) -> Self {
        if old == new { Self::One(old) } else { Self::Two(old / width, new / width) }
    }
}

impl Lanes {
    pub(super) fn new<'a>(tiers: Vec<Tier>, routes: impl Iterator<Item = &'a ResolvedRoute>) -> Self {
        let used = holders(&tiers, routes);
        let count = |width| {
            let pairs = used.iter().filter(|((old, new), _)| old != new);
            pairs.map(|(pair, _)| Key::new(*pair, width)).collect::<BTreeSet<_>>().len()
        };
        let mut width = 1;
        while count(width) > PAIRS_MAX {
            width *= 2;
        }
        let (mut by_key, mut members) = (BTreeMap::new(), Vec::new());
        for ((old, new), route) in used {
            let lane = *by_key.entry(Key::new((old, new), width)).or_insert_with(|| {
                members.push((route, [BTreeSet::new(), BTreeSet::new()]));
                members.len() - 1
            });
            let (_, [from, to]) = &mut members[lane];
            from.insert(old);
            to.extend((old != new).then_some(new));
        }
        let all = members.iter().map(|(route, sides)| lane(&tiers, route, sides)).collect();
        Self { all, tiers, width, by_key }
    }

    /// The index of the lane for locks that are held on these engines.
    pub(super) fn of(&self, holding: &[Tier]) -> usize {
        let index = |tier: Option<&Tier>| position(&self.tiers, tier?.name());
        let key = index(holding.first()).zip(index(holding.last())).map(|pair| Key::new(pair, self.width));
        key.and_then(|key| self.by_key.get(&key)).copied().unwrap_or_default()
    }
}

/// Each engine and each pair that holds locks, with the first route that uses it.
fn holders<'a>(
    tiers: &[Tier],
    routes: impl Iterator<Item = &'a ResolvedRoute>,
) -> Vec<(Holders, &'a ResolvedRoute)> {
    let (mut is_seen, mut used) = (vec![false; tiers.len().pow(2)], Vec::new());
    let indexes = |side: &[Tier]| -> Vec<usize> {
        side.iter().filter_map(|tier| position(tiers, tier.name())).collect()
    };
    for route in routes {
        let mut add = |old: usize, new: usize| {
            if !std::mem::replace(&mut is_seen[old * tiers.len() + new], true) {
                used.push(((old, new), route));
            }
        };
        let (from, to) = (indexes(&route.engines), indexes(route.targets()));
        match route.moving {
            None | Some((Phase::Old, _)) => from.iter().for_each(|&old| add(old, old)),
            Some((Phase::New, _)) => to.iter().for_each(|&new| add(new, new)),
            Some((Phase::Both, _)) => {
                let added: Vec<_> =
                    to.iter().copied().filter(|new| from.binary_search(new).is_err()).collect();
                for &old in &from {
                    // Rendezvous hashing never moves a name between two shards that both stay.
                    let stays = to.binary_search(&old).is_ok();
                    if stays {
                        add(old, old);
                    }
                    (if stays { &added } else { &to }).iter().for_each(|&new| add(old, new));
                }
            }
        }
    }
    used
}

/// A lane with a name such as `a`, `a+b` or `a..d+e..h`. `sides` has its old engines, and the new ones if it is for pairs.
fn lane(tiers: &[Tier], route: &ResolvedRoute, sides: &[BTreeSet<usize>; 2]) -> Lane {
    let names = sides.iter().filter_map(|side| {
        let (first, last) = (tiers[*side.first()?].name(), tiers[*side.last()?].name());
        Some(if first == last { first.to_string() } else { format!("{first}..{last}") })
    });
    let members: Vec<_> = sides.iter().flatten().map(|&index| tiers[index].clone()).collect();
    Lane { name: names.collect::<Vec<_>>().join("+").into(), info: route.info(&members) }
}
