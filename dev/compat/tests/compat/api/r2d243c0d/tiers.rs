//! What 2d243c0d added to `leasehold-tiers`.

use std::fmt::Debug;
use std::sync::Arc;

use leasehold_core::credentials::Credentials;
use leasehold_core::kit::Work;
use leasehold_core::{Engine, Env, Result};
use leasehold_tiers::{Config, ConfigFile, Connector, EngineState, MoveStage, Problem, RouteMove};

use super::AutoTraits;

// leasehold_tiers

fields!(ConfigFile { warnings: Vec<Problem>; .. });

methods!([X: Connector] X as Connector {
    fn open_with(&self, url: &str, credentials: Credentials) -> Work<Result<Arc<dyn Engine>>>;
});

fields!(EngineState { identity: Option<String>, state: Option<String>, offset: u64; .. });
implements!(EngineState: Clone + PartialEq + Eq + Debug + Default + serde::Serialize + AutoTraits);

variants!(MoveStage { NotStarted, Pending, Interrupted, Done; _ });
implements!(MoveStage: Clone + Copy + PartialEq + Eq + PartialOrd + Ord + Debug + serde::Serialize + AutoTraits);

implements!(RouteMove: Debug + Send + Sync + Unpin);
methods!(RouteMove {
    fn all(config: &Config, connector: Arc<dyn Connector>, env: Env) -> Result<Vec<RouteMove>>;
    const fn route(&self) -> usize;
    fn region(&self) -> Option<&str>;
    const fn is_moving(&self) -> bool;
    async fn state(&self, engine: &str) -> Result<EngineState>;
    async fn stage(&self) -> Result<Option<MoveStage>>;
    fn lost_features(&self) -> Vec<&'static str>;
    async fn rehearse(&self) -> Result<()>;
    async fn cut_over(&self) -> Result<()>;
    async fn forget(&self) -> Result<()>;
});
