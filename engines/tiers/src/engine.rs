//! The engine.
use crate::Config;
use leasehold_core::kit::Work;
use leasehold_core::{Engine, EngineInfo, Env, Result};
use std::sync::Arc;

/// Opens engines by URL, so that this crate needs to know none of them.
pub trait Connector: Send + Sync + 'static {
    /// The features and guarantees that this URL's engine has by default. It does no I/O.
    ///
    /// # Errors
    /// If the URL is invalid, or names no engine that a route can use.
    fn describe(&self, url: &str) -> Result<EngineInfo>;

    /// Connects to this URL's engine.
    fn open(&self, url: &str) -> Work<Result<Arc<dyn Engine>>>;

    /// Runs background work. The default spawns it on the current tokio runtime.
    fn spawn(&self, work: Work<()>) {
        tokio::spawn(work);
    }
}

/// Creates the routing engine. It does no I/O: each engine is connected when a name first needs it.
///
/// # Errors
/// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) if the configuration is inconsistent, or the connector's error.
pub fn open(_config: Config, _connector: Arc<dyn Connector>, _env: Env) -> Result<Arc<dyn Engine>> {
    todo!()
}
