//! `config:PATH`: the routing engine over the engines of this build.

use std::sync::Arc;

use leasehold_core::credentials::Credentials;
use leasehold_core::kit::Work;
use leasehold_core::kit::record::TakeoverMargin;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, EngineInfo, Env, Result};
use leasehold_tiers::{ConfigFile, Connector, Problem};

use crate::connect::{find, open_engine, parse, prepare};
use crate::table::Factory;

/// The [`Connector`] of `config:PATH`. It opens the URLs of this build's [`engines`](crate::engines).
///
/// Pass it to [`tiers::open`](crate::tiers::open) to route by a configuration that the program has loaded, or wrap it to put a
/// layer around each engine.
#[derive(Clone, Debug)]
pub struct UrlConnector {
    env: Env,
    for_service: bool,
}

impl UrlConnector {
    /// A connector whose engines use this clock and source of randomness, usually [`Env::system`].
    pub const fn new(env: Env) -> Self {
        Self { env, for_service: false }
    }

    /// Opens engines as a lock service needs them: SQLite files in service mode, where a hold outlives the process.
    #[must_use]
    pub fn for_service(self) -> Self {
        Self { for_service: true, ..self }
    }

    fn resolve(&self, url: EngineUrl) -> Result<(EngineUrl, &'static Factory)> {
        let (row, factory) = find(&url)?;
        let variant = row.for_service.as_ref().filter(|_| self.for_service);
        Ok((url, variant.and_then(|build| build.factory.as_ref()).unwrap_or(factory)))
    }
}

impl Connector for UrlConnector {
    fn describe(&self, url: &str) -> Result<EngineInfo> {
        let (url, factory) = self.resolve(parse(url)?)?;
        let mut info = (factory.info)();
        info.min_in_flight = url.min_in_flight().unwrap_or(0);
        (factory.check)(url.clone())?;
        if info.keeps_dead_claims {
            info.validity = TakeoverMargin::take(&mut url.clone())?.validity(&info);
        }
        Ok(info)
    }

    fn open(&self, url: &str) -> Work<Result<Arc<dyn Engine>>> {
        self.open_with(url, Credentials::default())
    }

    fn open_with(&self, url: &str, credentials: Credentials) -> Work<Result<Arc<dyn Engine>>> {
        let (connector, url) = (self.clone(), url.to_owned());
        Box::pin(async move {
            let (url, factory) = connector.resolve(prepare(&url, credentials, &connector.env).await?)?;
            open_engine(factory, url, connector.env).await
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
