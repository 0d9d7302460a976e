//! The public API of `leasehold-kubernetes` at 2d243c0d.

use std::fmt::Debug;
use std::path::PathBuf;
use std::time::Duration;

use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, EngineInfo, Env, Result};
use leasehold_kubernetes::Config;

use super::AutoTraits;

// leasehold_kubernetes

functions!(leasehold_kubernetes {
    fn info() -> &'static EngineInfo;
    async fn open(config: Config, env: Env) -> Result<impl Engine>;
});

fields!(Config {
    namespace: Option<String>, kubeconfig: Option<PathBuf>, context: Option<String>, service_account: Option<PathBuf>,
    rate: u32, timeout: Duration, takeover_margin: Option<Duration>; ..
});
implements!(Config: Clone + Debug + Default + AutoTraits);
methods!(Config {
    fn from_url(url: EngineUrl) -> Result<Config>;
});
