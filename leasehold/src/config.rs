//! `config:PATH`: the routing engine over the engines of this build.

use std::sync::Arc;

use leasehold_core::kit::Work;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, EngineInfo, Env, Result};
use leasehold_tiers::{ConfigFile, Connector, Problem};

use crate::connect::{find, parse};

/// The [`Connector`] of `config:PATH`. It opens the URLs of this build's [`engines`](crate::engines).
///
/// Pass it to [`tiers::open`](crate::tiers::open) to route by a configuration that the program has loaded, or wrap it to put a
/// layer around each engine.
#[derive(Clone, Debug)]
pub struct UrlConnector {
    env: Env,
}

impl UrlConnector {
    /// A connector whose engines use this clock and source of randomness, usually [`Env::system`].
    pub const fn new(env: Env) -> Self {
        Self { env }
    }
}

impl Connector for UrlConnector {
    fn describe(&self, url: &str) -> Result<EngineInfo> {
        let url = parse(url)?;
        let engine = find(&url)?;
        (engine.check)(url).map(|()| (engine.info)())
    }

    fn open(&self, url: &str) -> Work<Result<Arc<dyn Engine>>> {
        let opening = parse(url).and_then(|url| Ok((find(&url)?.open)(url, self.env.clone())));
        Box::pin(async { opening?.await })
    }
}

/// Reads the file of a `config:` URL. The engines connect at the first lock.
pub(crate) fn open(url: EngineUrl, env: Env) -> Result<Arc<dyn Engine>> {
    let connector = UrlConnector::new(env.clone());
    let file = ConfigFile::read(ConfigFile::path_from_url(url)?, &connector)
        .map_err(|problems| Problem::error(&problems))?;
    leasehold_tiers::open(file.config, Arc::new(connector), env)
}
