//! The public API of `leasehold-tiers` at 05e0205.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::kit::Work;
use leasehold_core::url::EngineUrl as CoreEngineUrl;
use leasehold_core::{Engine, EngineInfo, Env, Error, Guarantee, Name, Pattern, Result};
use leasehold_tiers::{
    Config, ConfigFile, Connector, EngineUrl, Location, Move, Phase, Placement, Problem, RouteConfig,
};

use super::{AutoTraits, any};

// leasehold_tiers

functions!(leasehold_tiers {
    fn guarantee_word(guarantee: Guarantee) -> Option<&'static str>;
    fn open(config: Config, connector: Arc<dyn Connector>, env: Env) -> Result<Arc<dyn Engine>>;
});

fields!(Config {
    region: Option<String>, engines: BTreeMap<String, EngineUrl>, routes: Vec<RouteConfig>,
    metric_groups: Vec<Pattern>; ..
});
implements!(Config: Clone + Debug + Default + AutoTraits);
methods!(Config {
    fn locate['s](this: &'s Config, name: &Name) -> Result<Location<'s>>;
    fn load(path: impl AsRef<Path>) -> Result<Config>;
});

fields!(ConfigFile {
    config: Config, route_lines: Vec<usize>, region_line: Option<usize>, secret_variables: Vec<String>,
    unmet: Vec<Problem>; ..
});
implements!(ConfigFile: Clone + Debug + AutoTraits);
methods!(ConfigFile {
    fn read(path: impl AsRef<Path>, connector: &dyn Connector) -> Result<ConfigFile, Vec<Problem>>;
    fn path_from_url(url: CoreEngineUrl) -> Result<PathBuf>;
});

struct MyConnector;
impl Connector for MyConnector {
    fn describe(&self, _: &str) -> Result<EngineInfo> {
        any()
    }
    fn open(&self, _: &str) -> Work<Result<Arc<dyn Engine>>> {
        any()
    }
}
implements!([X: Connector] X: Send + Sync + 'static);
implements!(['a] &'a dyn Connector: Sized);
methods!([X: Connector] X as Connector {
    fn spawn(&self, work: Work<()>);
});

fields!(EngineUrl { 0: String });
implements!(EngineUrl: Clone + PartialEq + Eq + Debug + AutoTraits);

fields!(['a] Location<'a> { route: usize, region: Option<&'a str>, engine: &'a str, target: Option<&'a str>; .. });
implements!(['a] Location<'a>: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);

fields!(Move { phase: Phase, to: Placement });
implements!(Move: Clone + PartialEq + Eq + Debug + serde::Serialize + serde::de::DeserializeOwned + AutoTraits);

variants!(Phase { Old, Both, New });
implements!(Phase: Clone + Copy + PartialEq + Eq + PartialOrd + Ord + Debug + serde::Serialize
    + serde::de::DeserializeOwned + AutoTraits);

variants!(Placement { Global(Vec<String>), Regional(BTreeMap<String, Vec<String>>) });
implements!(Placement: Clone + PartialEq + Eq + Debug + serde::Serialize + serde::de::DeserializeOwned + AutoTraits);
methods!(Placement {
    fn engines['s](this: &'s Placement, region: Option<&str>) -> Option<&'s [String]>;
    fn regions(&self) -> Vec<(Option<&str>, &[String])>;
});

fields!(Problem { file: String, line: Option<usize>, column: Option<usize>, message: String; .. });
implements!(Problem: Clone + PartialEq + Eq + PartialOrd + Ord + Debug + serde::Serialize + Display + AutoTraits);
methods!(Problem {
    fn error(problems: &[Problem]) -> Error;
});

fields!(RouteConfig {
    pattern: Pattern, placement: Placement, ttl: Option<Duration>, max_ttl: Option<Duration>, require: Vec<Guarantee>,
    fencing_required: bool, moving: Option<Move>; ..
});
implements!(RouteConfig: Clone + Debug + AutoTraits);
methods!(RouteConfig {
    const fn new(pattern: Pattern, placement: Placement) -> RouteConfig;
    fn default_ttl(&self) -> Duration;
    fn is_per_region(&self) -> bool;
});
