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
    local_handoff: bool,
}

impl UrlConnector {
    /// A connector whose engines use this clock and source of randomness, usually [`Env::system`].
    pub const fn new(env: Env) -> Self {
        Self { env, local_handoff: true }
    }

    /// Turns off local handoff on Redis and PostgreSQL, so that only the server grants a lock. A program needs this if it forwards
    /// the requests of other processes, because a late or repeated `join` can queue the id of an ended claim again.
    #[must_use]
    pub fn without_local_handoff(self) -> Self {
        Self { local_handoff: false, ..self }
    }
}

impl Connector for UrlConnector {
    fn describe(&self, url: &str) -> Result<EngineInfo> {
        let url = parse(url)?;
        let engine = find(&url)?;
        (engine.check)(url).map(|()| (engine.info)())
    }

    fn open(&self, url: &str) -> Work<Result<Arc<dyn Engine>>> {
        let (url, Self { env, local_handoff }) = (parse(url), self.clone());
        Box::pin(async move {
            let url = url?;
            let engine = find(&url)?;
            match ((engine.info)().engine, local_handoff) {
                #[cfg(feature = "postgres")]
                ("postgres", false) => {
                    let mut config = leasehold_postgres::Config::from_url(url)?;
                    config.local_handoff = false;
                    Ok(Arc::new(leasehold_postgres::Postgres::open(config, env).await?) as _)
                }
                #[cfg(feature = "redis")]
                ("redis", false) => {
                    let mut config = leasehold_redis::Config::from_url(url)?;
                    config.local_handoff = false;
                    Ok(Arc::new(leasehold_redis::Redis::open(config, env).await?) as _)
                }
                _ => (engine.open)(url, env).await,
            }
        })
    }
}

/// Reads the file of a `config:` URL. The engines connect at the first lock.
pub(crate) fn open(url: EngineUrl, env: Env) -> Result<Arc<dyn Engine>> {
    let connector = UrlConnector::new(env.clone());
    let file = ConfigFile::read(ConfigFile::path_from_url(url)?, &connector)
        .map_err(|problems| Problem::error(&problems))?;
    leasehold_tiers::open(file.config, Arc::new(connector), env)
}
