//! The public API of `leasehold-quorum` at 7a9a257.

use std::fmt::Debug;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{Engine, EngineInfo, Env, Error, Result};
use leasehold_quorum::rules::Rules;
use leasehold_quorum::{Config, NODES_MAX, Order, Quorum, Tail};

use super::AutoTraits;

// leasehold_quorum

constant!(NODES_MAX: usize);
functions!(leasehold_quorum {
    fn info(node: &EngineInfo) -> EngineInfo;
});

fields!(Config { order: Order, timeout: Option<Duration>, rules: Rules; .. });
implements!(Config: Clone + Debug + Default + AutoTraits);
methods!(Config {
    fn order(self, order: Order) -> Config;
    fn timeout(self, timeout: Duration) -> Config;
});

variants!(Order { Together, OneByOne; _ });
implements!(Order: Clone + Copy + PartialEq + Eq + Debug + Default + FromStr<Err = Error> + AutoTraits);

implements!(Quorum: Clone + Debug + Engine + Send + Sync + Unpin);
methods!(Quorum {
    fn new(nodes: Vec<(String, Arc<dyn Engine>)>, config: Config, env: Env) -> Result<(Quorum, Tail)>;
    fn spawn(nodes: Vec<(String, Arc<dyn Engine>)>, config: Config, env: Env) -> Result<Quorum>;
});

implements!(Tail: Debug + Send + Sync + Unpin);
methods!(Tail {
    async fn run(self);
});

// leasehold_quorum::rules

fields!(Rules {
    votes: fn(usize, usize) -> usize, one_token: fn() -> bool, ttl: fn(Duration, Duration) -> Duration, leaves: fn()
    -> bool, fresh_ids: fn() -> bool
});
implements!(Rules: Clone + Copy + Debug + Default + AutoTraits);
