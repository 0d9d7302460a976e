//! Opens the engine behind the service, and rejects engines that would free a remote holder's lock early.

use std::sync::Arc;
use std::time::Duration;

use leasehold::tiers::{ConfigFile, Connector, Problem};
use leasehold::url::EngineUrl;
use leasehold::{Credentials, Engine, EngineInfo, Env, Error, ErrorKind, Reach, Result, UrlConnector};
use leasehold_core::kit::Work;

use crate::service::Service;

const RECONNECT_INTERVAL: Duration = Duration::from_secs(2);

/// Opens the engine of a URL, including `config:PATH`, for a [`Server`](crate::Server). SQLite files are opened in
/// [service mode](leasehold::sqlite::Config::for_service).
///
/// # Errors
/// [`Unsupported`](ErrorKind::Unsupported) for an engine whose locks would end with the service's process; otherwise as
/// [`leasehold::open`].
///
/// # Cancel safety
/// If the future is dropped, no connection stays open.
pub async fn open(url: &str) -> Result<Arc<dyn Engine>> {
    open_with(url, Credentials::default()).await
}

/// Like [`open`], with an additional source of credentials for the engine.
///
/// # Errors
/// As [`open`] and [`leasehold::open_with`].
///
/// # Cancel safety
/// As [`open`].
pub async fn open_with(url: &str, credentials: Credentials) -> Result<Arc<dyn Engine>> {
    let connector = ServiceConnector(UrlConnector::new(Env::system()).for_service());
    match EngineUrl::parse(url).ok().filter(|url| url.scheme() == "config") {
        Some(url) if !credentials.has_callback() => {
            let file = ConfigFile::read(ConfigFile::path_from_url(url)?, &connector)
                .map_err(|problems| Problem::error(&problems))?;
            leasehold::tiers::open(file.config, Arc::new(connector), Env::system())
        }
        // This arm also gets a `config:` URL that comes with a credentials callback. The connector rejects that combination.
        _ => connector.open_with(url, credentials).await,
    }
}

impl Service {
    /// Connects to the engines of all routes, so that `/v1/info` reports their actual guarantees and warnings instead of
    /// defaults.
    pub(crate) async fn connect_routes(&self) -> Result<()> {
        match self.engine.router() {
            Some(router) => self.in_time("connect", router.connect_all()).await?,
            None => Ok(()),
        }
    }

    /// Keeps trying to connect the routes that were not usable at startup. The future never resolves, even after they have
    /// connected.
    pub(crate) async fn keep_connecting_routes(&self) {
        while self.connect_routes().await.is_err() {
            self.env.clock.sleep_until(self.env.now() + RECONNECT_INTERVAL).await;
        }
        std::future::pending().await
    }
}

/// Checks that the engine, or each engine behind a router, keeps a hold until its TTL ends if this process dies.
pub(crate) fn check_all(engine: &dyn Engine) -> Result<()> {
    match engine.router() {
        Some(router) => router.tiers().iter().try_for_each(|tier| check(tier.engine.info())),
        None => check(engine.info()),
    }
}

fn check(info: &EngineInfo) -> Result<()> {
    let early = "so a restart would free locks that remote holders still count on";
    let why = if info.reach == Reach::Process {
        format!(
            "it forgets its locks when the service stops, {early}; use `sqlite:`, which needs no server either"
        )
    } else if info.notices_death {
        let remedy = match info.engine.split_once('+').filter(|_| info.own_queues) {
            Some((table, _)) => {
                format!("use `{table}://` on the same database, which keeps locks in a table")
            }
            None => "open it with `leasehold_server::open`".into(),
        };
        format!("it frees the locks of a process that ends, {early}; {remedy}")
    } else if info.is_service {
        "it is a lock service already; give `--engine` the URL of the engine behind that service".into()
    } else {
        return Ok(());
    };
    let message = format!("the service cannot use the engine `{}`: {why}", info.engine);
    Err(Error::new(ErrorKind::Unsupported, "serve", message))
}

/// A connector that rejects an unsuitable engine before opening it.
struct ServiceConnector(UrlConnector);

impl Connector for ServiceConnector {
    fn describe(&self, url: &str) -> Result<EngineInfo> {
        let info = self.0.describe(url)?;
        check(&info).map(|()| info)
    }

    fn open(&self, url: &str) -> Work<Result<Arc<dyn Engine>>> {
        self.open_with(url, Credentials::default())
    }

    fn open_with(&self, url: &str, credentials: Credentials) -> Work<Result<Arc<dyn Engine>>> {
        // An error from `describe` is ignored, because a credentials callback can make the URL valid. If the URL is really
        // invalid, `open_with` reports that.
        let suitable = self.0.describe(url).map_or(Ok(()), |info| check(&info));
        let opening = self.0.open_with(url, credentials);
        Box::pin(async move {
            suitable?;
            opening.await
        })
    }
}
