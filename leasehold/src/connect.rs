//! From an engine URL to a client.

use std::fmt;
use std::sync::Arc;

use leasehold_core::client::{Builder, Open};
use leasehold_core::credentials::Credentials;
use leasehold_core::kit::dns::despite_slow_dns;
use leasehold_core::system::check_descriptors;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, EngineInfo, Env, Error, ErrorKind, Result};

use crate::scheme;
use crate::table::{Factory, NO_LOGIN, Row, built, row_of};

/// The URL schemes of this build, without their aliases.
pub fn schemes() -> impl Iterator<Item = &'static str> + Clone {
    built().flat_map(|(row, _)| row.schemes).copied()
}

/// What each engine of this build can do and guarantees, in the order of [`schemes`].
pub fn engines() -> Vec<EngineInfo> {
    built().map(|(_, factory)| (factory.info)()).collect()
}

/// An example URL for each of the [`engines`], in the same order.
pub fn url_forms() -> impl Iterator<Item = &'static str> {
    built().map(|(row, _)| row.form)
}

/// The environment variables that hold the credentials of a URL's engine or point at them, whether or not this build has the
/// engine. Remove them from the environment of a child process that must not reach the engine.
///
/// The list is empty for an invalid URL and for `config:PATH`, whose engines have URLs of their own.
pub fn secret_variables(url: &str) -> &'static [&'static str] {
    parse(url).ok().and_then(|url| row_of(url.scheme())).map_or(&[], |row| row.secret_variables)
}

/// Connects to the engine that a URL names, such as `sqlite:PATH`, `postgres://USER@HOST/DATABASE`, `redis://HOST` or
/// `etcd://A,B,C`. The engine's Cargo feature must be enabled. URLs for the server's native clients work as they are,
/// and [`url_with_options`](crate::url_with_options) adds options to them.
///
/// `sqlite:` is a file of the current user on this machine. Each `memory:` is a separate engine, so only clones of one client
/// exclude each other there. `config:PATH` routes each name to one of the engines in a configuration file.
///
/// Awaiting the result connects. Set options with the methods of [`Builder`] first, and log the
/// [`warnings`](EngineInfo::warnings) of the client's `info()` afterwards. An attempt that fails because of a slow DNS lookup is
/// retried for up to 20 s.
///
/// ```
/// # async fn example() -> leasehold::Result<()> {
/// use leasehold::{Guarantee, Purpose};
/// let locks = leasehold::connect("sqlite:").require([Guarantee::Purpose(Purpose::Correctness)]).await?;
/// # Ok(()) }
/// ```
pub fn connect(url: &str) -> Connect {
    Builder::new(Url(url.to_owned(), Credentials::default(), Opening::DespiteSlowDns))
}

/// Like [`connect`] with a single attempt, for a caller that retries until its own deadline. Not part of the stable API.
#[doc(hidden)]
pub fn connect_once(url: &str) -> Connect {
    Builder::new(Url(url.to_owned(), Credentials::default(), Opening::Once))
}

/// The builder that [`connect`] returns. Await it to get a client.
pub type Connect = Builder<Url>;

/// An engine URL. `Debug` does not show it, because it may hold a password.
pub struct Url(String, Credentials, Opening);

enum Opening {
    DespiteSlowDns,
    Once,
    Done(Arc<dyn Engine>),
}

impl Url {
    /// Wraps an in-memory engine that is already open, in place of a URL.
    pub(crate) fn of(engine: impl Engine) -> Self {
        Self("memory:".into(), Credentials::default(), Opening::Done(Arc::new(engine)))
    }
}

impl AsMut<Credentials> for Url {
    fn as_mut(&mut self) -> &mut Credentials {
        &mut self.1
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Url").finish_non_exhaustive()
    }
}

impl Open for Url {
    async fn open(self) -> Result<Arc<dyn Engine>> {
        let Self(url, credentials, opening) = self;
        let attempt = || open_with(&url, credentials.clone(), Env::system());
        match opening {
            Opening::DespiteSlowDns => despite_slow_dns(attempt).await,
            Opening::Once => attempt().await,
            Opening::Done(engine) => Ok(engine),
        }
    }

    fn engine_name(&self) -> Option<&'static str> {
        find(&parse(&self.0).ok()?).ok().map(|(row, _)| row.schemes[0])
    }
}

/// Opens the engine of a URL without a client, for example to wrap it in a layer.
///
/// # Errors
/// [`InvalidInput`](crate::ErrorKind::InvalidInput) for an invalid URL or an unknown scheme or option; otherwise the engine's error.
///
/// # Cancel safety
/// If the future is dropped, no connection stays open.
pub async fn open(url: &str) -> Result<Arc<dyn Engine>> {
    open_on(url, Env::system()).await
}

/// Like [`open`], with this clock and source of randomness. For tests that control time.
///
/// # Errors
/// As [`open`].
///
/// # Cancel safety
/// As [`open`].
pub async fn open_on(url: &str, env: Env) -> Result<Arc<dyn Engine>> {
    open_with(url, Credentials::default(), env).await
}

/// Like [`open_on`], with a further source of the engine's login.
///
/// # Errors
/// As [`open`]; [`InvalidInput`](crate::ErrorKind::InvalidInput) for a callback that the engine cannot use, and
/// [`Unavailable`](crate::ErrorKind::Unavailable) if the callback fails.
///
/// # Cancel safety
/// As [`open`].
pub async fn open_with(url: &str, credentials: Credentials, env: Env) -> Result<Arc<dyn Engine>> {
    let url = prepare(url, credentials, &env).await?;
    match url.scheme() {
        #[cfg(feature = "config")]
        "config" => crate::config::open(url, env),
        #[cfg(feature = "quorum")]
        "quorum" => memory_quorum(url, env),
        _ => leasehold_core::warnings::explain(open_engine(find(&url)?.1, url, env)).await,
    }
}

/// Opens an engine, and copies the URL's `min_in_flight` option, which is meant for the client, into the engine's info.
pub(crate) async fn open_engine(factory: &Factory, url: EngineUrl, env: Env) -> Result<Arc<dyn Engine>> {
    let min_in_flight = url.min_in_flight();
    let engine = (factory.open)(url, env).await.map_err(|error| match check_descriptors() {
        Ok(()) => error,
        // Resolvers, TLS and drivers would blame a host name, a CA or a file.
        Err(lack) => Error::new(ErrorKind::Unavailable, "connect", format!("cannot connect: {lack}"))
            .with_source(error),
    })?;
    let Some(min_in_flight) = min_in_flight else { return Ok(engine) };
    let mut info = engine.info().clone();
    info.min_in_flight = min_in_flight;
    Ok(Arc::new(WithInfo(engine, info)))
}

#[derive(Debug)]
struct WithInfo(Arc<dyn Engine>, EngineInfo);

impl leasehold_core::kit::wrapper::Wrapper for WithInfo {
    fn inner(&self) -> &dyn Engine {
        &*self.0
    }

    fn info(&self) -> &EngineInfo {
        &self.1
    }
}

/// Parses a URL, attaches its credentials, and waits for the first result of their callback.
pub(crate) async fn prepare(url: &str, credentials: Credentials, env: &Env) -> Result<EngineUrl> {
    let url = parse(url)?.with_credentials(credentials.clone().parsed_by(parse));
    if credentials.has_callback() {
        let remedy = match url.scheme() {
            "config" => {
                Some("give each of its engines a `password_file`, which is read again when it changes")
            }
            "quorum" => Some(NO_LOGIN),
            _ => find(&url)?.0.instead_of_callback,
        };
        if let Some(remedy) = remedy {
            let message = format!("`{}:` takes no password command or callback; {remedy}", url.scheme());
            return Err(Error::new(ErrorKind::InvalidInput, "engine URL", message));
        }
        credentials.prepare(env).await?;
    }
    Ok(url)
}

/// Parses any accepted spelling of a URL, and replaces an alias by its scheme.
pub(crate) fn parse(url: &str) -> Result<EngineUrl> {
    let url = EngineUrl::parse(&from_keywords(url)?)?;
    let canonical = scheme::canonical(url.scheme()).to_owned();
    Ok(url.with_scheme(&canonical))
}

/// Converts libpq's keyword form to a URL, and returns other text as it is.
pub(crate) fn from_keywords(text: &str) -> Result<String> {
    #[cfg(feature = "postgres")]
    if let Some(url) = leasehold_postgres::url_from_keywords(text)? {
        return Ok(url);
    }
    Ok(text.to_owned())
}

/// The engine of this build that a URL selects.
pub(crate) fn find(url: &EngineUrl) -> Result<(&'static Row, &'static Factory)> {
    built()
        .find(|(row, _)| row.schemes.contains(&url.scheme()))
        .ok_or_else(|| scheme::unknown(url, schemes()))
}

/// `quorum:5`: a quorum of that many memory engines, to show how a quorum behaves. It is not among the [`schemes`], because its
/// nodes all fail together.
#[cfg(feature = "quorum")]
fn memory_quorum(url: EngineUrl, env: Env) -> Result<Arc<dyn Engine>> {
    use leasehold_core::Memory;

    // A huge count must be refused before the nodes are allocated.
    let count = url.rest().parse().ok().filter(|count| *count <= leasehold_quorum::NODES_MAX);
    let count = count.ok_or_else(|| {
        let message = format!(
            "`quorum:` takes a number of nodes, up to {}; write `quorum:5`",
            leasehold_quorum::NODES_MAX
        );
        Error::new(ErrorKind::InvalidInput, "engine URL", message)
    })?;
    url.finish()?;
    let memory = |nth: usize| -> (String, Arc<dyn Engine>) {
        (format!("memory {nth}"), Arc::new(Memory::new(env.clone())))
    };
    let nodes = (1..=count).map(memory).collect();
    Ok(Arc::new(leasehold_quorum::Quorum::spawn(nodes, leasehold_quorum::Config::default(), env)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_variables_do_not_depend_on_the_spelling_or_the_build() {
        for (url, variable) in [
            ("jdbc:postgresql://h/d", "PGPASSWORD"),
            ("postgresql+advisory://h/d", "PGPASSWORD"),
            ("mariadb+getlock://h/d", "MYSQL_PWD"),
            ("valkey+cluster://h", "REDISCLI_AUTH"),
            ("redlock://a,b,c", "REDISCLI_AUTH"),
            ("arn:aws:dynamodb:eu-central-1:123456789012:table/locks", "AWS_SECRET_ACCESS_KEY"),
            ("leaseholds://h", "LEASEHOLD_BEARER_TOKEN"),
            ("etcds://h", "ETCDCTL_PASSWORD"),
            ("consul://h", "CONSUL_HTTP_TOKEN"),
        ] {
            assert!(secret_variables(url).contains(&variable), "{url}");
        }
        for url in ["sqlite:", "config:leasehold.toml", "oracle://h", ""] {
            assert!(secret_variables(url).is_empty(), "{url}");
        }
    }

    #[cfg(feature = "postgres")]
    #[tokio::test]
    async fn libpqs_keyword_form_reaches_the_postgres_engine() {
        let error = open("host=h password=hunter2:x port=none").await.unwrap_err().to_string();
        assert!(error.starts_with("`port` has an invalid value") && !error.contains("hunter2"), "{error}");
    }

    #[tokio::test]
    async fn min_in_flight_reaches_the_client_and_has_a_range() {
        for count in [1, 65_536] {
            let client = connect(&format!("memory:?min_in_flight={count}")).await.unwrap();
            assert_eq!(client.info().min_in_flight, count);
            client.mutex("m").unwrap().lock().await.unwrap().release().await.unwrap();
        }
        for text in ["0", "65537", "-1", "many", ""] {
            let error = open(&format!("memory:?min_in_flight={text}")).await.unwrap_err().to_string();
            assert!(error.contains("`min_in_flight` must be a number from 1 to 65536"), "{error}");
        }
    }

    #[cfg(feature = "config")]
    #[test]
    fn every_engine_of_a_configuration_takes_min_in_flight() {
        use leasehold_tiers::Connector;
        let connector = crate::config::UrlConnector::new(Env::system());
        for form in url_forms().filter(|form| connector.describe(form).is_ok()) {
            let url = format!("{form}{}min_in_flight=300", if form.contains('?') { '&' } else { '?' });
            assert_eq!(connector.describe(&url).unwrap().min_in_flight, 300, "{url}");
        }
    }

    #[test]
    fn debug_shows_no_password() {
        assert!(!format!("{:?}", connect("redis://:hunter2@h")).contains("hunter2"));
    }
}
