//! The moves that are simulated, and the configuration of each of their steps.

use leasehold_core::Pattern;
use leasehold_tiers::{Config, EngineUrl, Move, Phase, Placement, RouteConfig};

use crate::dice::Dice;

/// The engines' names, which are also their URLs.
pub(super) const ENGINES: [&str; 3] = ["a", "b", "c"];

/// The first token of an engine that counts revisions, and of one that counts microseconds.
const REVISIONS: u64 = 1;
const MICROSECONDS: u64 = 1_790_000_000_000_000;

/// Where a route moves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Migration {
    /// To an engine with much lower tokens, as from Redis to etcd.
    ToLowerTokens,
    /// To an engine with much higher tokens.
    ToHigherTokens,
    /// From two shards to three.
    AddShard,
    /// From three shards to two.
    RemoveShard,
    /// To another engine, and back.
    ThereAndBack,
}

impl Migration {
    /// The move of a seed.
    pub fn of(seed: u64) -> Self {
        [Self::ToLowerTokens, Self::ToHigherTokens, Self::AddShard, Self::RemoveShard, Self::ThereAndBack]
            [(seed % 5) as usize]
    }

    /// The configurations that each client runs in turn: no move, then `old`, `both`, `new` and no move for each move.
    pub fn steps(self) -> Vec<Config> {
        let homes: &[&[&str]] = match self {
            Self::ToLowerTokens | Self::ToHigherTokens => &[&["a"], &["b"]],
            Self::AddShard => &[&["a", "b"], &ENGINES],
            Self::RemoveShard => &[&ENGINES, &["a", "b"]],
            Self::ThereAndBack => &[&["a"], &["b"], &["a"]],
        };
        let mut steps = vec![config(homes[0], None)];
        for pair in homes.windows(2) {
            let phases = [Phase::Old, Phase::Both, Phase::New];
            steps.extend(phases.map(|phase| config(pair[0], Some((phase, pair[1])))));
            steps.push(config(pair[1], None));
        }
        steps
    }

    /// The names of the locks. Among shards, each of `a` and `b` has one that stays and one that moves.
    pub fn locks(self) -> Vec<String> {
        let count = if matches!(self, Self::AddShard | Self::RemoveShard) { 4 } else { 2 };
        (9..).take(count).map(|nth| format!("stock/{nth}")).collect()
    }

    /// Where the tokens of each of the [`ENGINES`] start.
    pub(super) fn first_tokens(self, dice: &mut Dice) -> [u64; 3] {
        match self {
            Self::ToLowerTokens => [MICROSECONDS, REVISIONS, REVISIONS],
            Self::ToHigherTokens => [REVISIONS, MICROSECONDS, REVISIONS],
            _ => ENGINES.map(|_| dice.pick(&[REVISIONS, MICROSECONDS]) + dice.below(1000)),
        }
    }
}

fn config(engines: &[&str], moving: Option<(Phase, &[&str])>) -> Config {
    let placement = |names: &[&str]| Placement::Global(names.iter().map(|&name| name.to_owned()).collect());
    let pattern = Pattern::new("stock/**").expect("the pattern is valid");
    let mut route = RouteConfig::new(pattern, placement(engines));
    route.moving = moving.map(|(phase, to)| Move { phase, to: placement(to) });
    let used = engines.iter().chain(moving.map_or(&[][..], |(_, to)| to));
    let mut config = Config::default();
    config.engines = used.map(|&name| (name.to_owned(), EngineUrl(name.to_owned()))).collect();
    config.routes = vec![route];
    config
}

/// The phase of a step, if it has a move.
pub(super) fn phase(step: &Config) -> Option<Phase> {
    step.routes[0].moving.as_ref().map(|moving| moving.phase)
}

pub(super) fn cuts_over_to_shards(step: &Config) -> bool {
    matches!(&step.routes[0].moving, Some(Move { phase: Phase::New, to: Placement::Global(to) }) if to.len() > 1)
}
