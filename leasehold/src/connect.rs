//! From an engine URL to a client.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use leasehold_core::client::{Builder, Open};
use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, EngineInfo, Env, Error, ErrorKind, Memory, Result};

use crate::scheme;

/// An engine of this build.
pub(crate) struct Known {
    /// The schemes of its URLs.
    schemes: &'static [&'static str],
    /// What one of them looks like.
    form: &'static str,
    pub(crate) info: fn() -> EngineInfo,
    /// Validates a URL without connecting.
    #[cfg_attr(not(feature = "config"), expect(dead_code))]
    pub(crate) check: fn(EngineUrl) -> Result<()>,
    pub(crate) open: fn(EngineUrl, Env) -> Opening,
}

type Opening = Pin<Box<dyn Future<Output = Result<Arc<dyn Engine>>> + Send>>;

static ENGINES: &[Known] = &[
    Known {
        schemes: &["memory"],
        form: "memory:",
        info: || Memory::new(Env::system()).info().clone(),
        check: check_memory,
        open: |url, env| Box::pin(async { check_memory(url).map(|()| Arc::new(Memory::new(env)) as _) }),
    },
    #[cfg(feature = "consul")]
    Known {
        schemes: &["consul", "consuls"],
        form: "consul://HOST,HOST,HOST",
        info: || leasehold_consul::info().clone(),
        check: |url| leasehold_consul::Config::from_url(url).map(drop),
        open: |url, env| {
            Box::pin(async {
                let config = leasehold_consul::Config::from_url(url)?;
                Ok(Arc::new(leasehold_consul::open(config, env).await?) as _)
            })
        },
    },
    #[cfg(feature = "dynamodb")]
    Known {
        schemes: &["dynamodb"],
        form: "dynamodb://TABLE?region=REGION",
        info: || leasehold_dynamodb::info().clone(),
        check: |url| leasehold_dynamodb::Config::from_url(url).map(drop),
        open: |url, env| {
            Box::pin(async {
                let config = leasehold_dynamodb::Config::from_url(url)?;
                Ok(Arc::new(leasehold_dynamodb::DynamoDb::open(config, env).await?) as _)
            })
        },
    },
    #[cfg(feature = "etcd")]
    Known {
        schemes: &["etcd", "etcds"],
        form: "etcd://HOST,HOST,HOST",
        info: || leasehold_etcd::info().clone(),
        check: |url| leasehold_etcd::Config::from_url(url).map(drop),
        open: |url, env| {
            Box::pin(async {
                let config = leasehold_etcd::Config::from_url(url)?;
                Ok(Arc::new(leasehold_etcd::open(config, env).await?) as _)
            })
        },
    },
    #[cfg(feature = "remote")]
    Known {
        schemes: &["leasehold", "leaseholds"],
        form: "leasehold://HOST",
        info: leasehold_remote::info,
        check: |url| leasehold_remote::Config::from_url(url).map(drop),
        open: |url, env| {
            Box::pin(async {
                let config = leasehold_remote::Config::from_url(url)?;
                Ok(Arc::new(leasehold_remote::Remote::open(config, env).await?) as _)
            })
        },
    },
    #[cfg(feature = "mysql")]
    Known {
        schemes: &["mysql", "mariadb"],
        form: "mysql://USER@HOST/DATABASE",
        info: || leasehold_mysql::info().clone(),
        check: |url| leasehold_mysql::Config::from_url(url).map(drop),
        open: |url, env| {
            Box::pin(async {
                let config = leasehold_mysql::Config::from_url(url)?;
                Ok(Arc::new(leasehold_mysql::MySql::open(config, env).await?) as _)
            })
        },
    },
    #[cfg(feature = "mysql")]
    Known {
        schemes: &["mysql+getlock", "mariadb+getlock"],
        form: "mysql+getlock://USER@HOST/DATABASE",
        info: || leasehold_mysql::getlock::info().clone(),
        check: |url| leasehold_mysql::getlock::Config::from_url(url).map(drop),
        open: |url, env| {
            Box::pin(async {
                let config = leasehold_mysql::getlock::Config::from_url(url)?;
                Ok(Arc::new(leasehold_mysql::getlock::GetLock::open(config, env).await?) as _)
            })
        },
    },
    #[cfg(feature = "postgres")]
    Known {
        schemes: &["postgres", "postgresql"],
        form: "postgres://USER@HOST/DATABASE",
        info: || leasehold_postgres::info().clone(),
        check: |url| leasehold_postgres::Config::from_url(url).map(drop),
        open: |url, env| {
            Box::pin(async {
                let config = leasehold_postgres::Config::from_url(url)?;
                Ok(Arc::new(leasehold_postgres::Postgres::open(config, env).await?) as _)
            })
        },
    },
    #[cfg(feature = "postgres")]
    Known {
        schemes: &["postgres+advisory"],
        form: "postgres+advisory://USER@HOST/DATABASE",
        info: || leasehold_postgres::advisory::info().clone(),
        check: |url| leasehold_postgres::advisory::Config::from_url(url).map(drop),
        open: |url, env| {
            Box::pin(async {
                let config = leasehold_postgres::advisory::Config::from_url(url)?;
                Ok(Arc::new(leasehold_postgres::advisory::Advisory::open(config, env).await?) as _)
            })
        },
    },
    #[cfg(feature = "redis")]
    Known {
        schemes: &[
            "redis",
            "rediss",
            "redis+unix",
            "redis+sentinel",
            "redis+cluster",
            "rediss+sentinel",
            "rediss+cluster",
        ],
        form: "redis://HOST",
        info: || leasehold_redis::info().clone(),
        check: |url| leasehold_redis::Config::from_url(url).map(drop),
        open: |url, env| {
            Box::pin(async {
                let config = leasehold_redis::Config::from_url(url)?;
                Ok(Arc::new(leasehold_redis::Redis::open(config, env).await?) as _)
            })
        },
    },
    #[cfg(feature = "redlock")]
    Known {
        schemes: &["redlock"],
        form: "redlock://HOST,HOST,HOST",
        info: || leasehold_quorum::info(leasehold_redis::info()),
        check: |url| crate::redlock::parse(url).map(drop),
        open: |url, env| Box::pin(crate::redlock::open(url, env)),
    },
    #[cfg(feature = "sqlite")]
    Known {
        schemes: &["sqlite"],
        form: "sqlite:PATH",
        info: || leasehold_sqlite::info().clone(),
        check: |url| leasehold_sqlite::Config::from_url(url).map(drop),
        open: |url, env| {
            Box::pin(async {
                let config = leasehold_sqlite::Config::from_url(url)?;
                Ok(Arc::new(leasehold_sqlite::Sqlite::open(config, env).await?) as _)
            })
        },
    },
    #[cfg(feature = "zookeeper")]
    Known {
        schemes: &["zookeeper"],
        form: "zookeeper://HOST,HOST,HOST/CHROOT",
        info: || leasehold_zookeeper::info().clone(),
        check: |url| leasehold_zookeeper::Config::from_url(url).map(drop),
        open: |url, env| {
            Box::pin(async {
                let config = leasehold_zookeeper::Config::from_url(url)?;
                Ok(Arc::new(leasehold_zookeeper::open(config, env).await?) as _)
            })
        },
    },
];

/// The URL schemes of this build, without their aliases.
pub fn schemes() -> impl Iterator<Item = &'static str> + Clone {
    ENGINES.iter().flat_map(|engine| engine.schemes).copied()
}

/// What each engine of this build can do and guarantees, in the order of [`schemes`].
pub fn engines() -> Vec<EngineInfo> {
    ENGINES.iter().map(|engine| (engine.info)()).collect()
}

/// An example URL for each of the [`engines`], in the same order.
pub fn url_forms() -> impl Iterator<Item = &'static str> {
    ENGINES.iter().map(|engine| engine.form)
}

/// Connects to the engine that a URL names, such as `sqlite:PATH`, `postgres://USER@HOST/DATABASE`, `redis://HOST` or
/// `etcd://A,B,C`. The engine's Cargo feature must be enabled. URLs for the server's native clients work as they are.
///
/// `sqlite:` is a file of the current user on this machine. Each `memory:` is a separate engine, so only clones of one client
/// exclude each other there. `config:PATH` routes each name to one of the engines in a configuration file.
///
/// Awaiting the result connects. Set options with the methods of [`Builder`] first, and log the
/// [`warnings`](EngineInfo::warnings) of the client's `info()` afterwards.
///
/// ```
/// # async fn example() -> leasehold::Result<()> {
/// use leasehold::{Guarantee, Purpose};
/// let locks = leasehold::connect("sqlite:").require([Guarantee::Purpose(Purpose::Correctness)]).await?;
/// # Ok(()) }
/// ```
pub fn connect(url: &str) -> Connect {
    Builder::new(Url(url.to_owned()))
}

/// A connection to be made; see [`connect`].
pub type Connect = Builder<Url>;

/// An engine URL. `Debug` does not show it, because it may hold a password.
pub struct Url(String);

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Url").finish_non_exhaustive()
    }
}

impl Open for Url {
    async fn open(self) -> Result<Arc<dyn Engine>> {
        open(&self.0).await
    }
}

/// Opens the engine of a URL without a client, for example to wrap it in a layer.
///
/// # Errors
/// [`ErrorKind::InvalidInput`] for an invalid URL or an unknown scheme or option; otherwise the engine's error.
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
    let url = parse(url)?;
    match url.scheme() {
        #[cfg(feature = "config")]
        "config" => crate::config::open(url, env),
        #[cfg(feature = "quorum")]
        "quorum" => memory_quorum(url, env),
        _ => (find(&url)?.open)(url, env).await,
    }
}

/// Parses any accepted spelling of a URL, and replaces an alias by its scheme.
pub(crate) fn parse(url: &str) -> Result<EngineUrl> {
    #[cfg(feature = "postgres")]
    let from_keywords = leasehold_postgres::url_from_keywords(url)?;
    #[cfg(feature = "postgres")]
    let url = from_keywords.as_deref().unwrap_or(url);
    let url = EngineUrl::parse(url)?;
    let canonical = scheme::canonical(url.scheme()).to_owned();
    Ok(url.with_scheme(&canonical))
}

pub(crate) fn find(url: &EngineUrl) -> Result<&'static Known> {
    ENGINES
        .iter()
        .find(|engine| engine.schemes.contains(&url.scheme()))
        .ok_or_else(|| scheme::unknown(url, schemes()))
}

fn check_memory(url: EngineUrl) -> Result<()> {
    if !url.rest().is_empty() {
        let message = "`memory:` takes no path; remove the text after the colon";
        return Err(Error::new(ErrorKind::InvalidInput, "engine URL", message));
    }
    url.done()
}

/// `quorum:5`: a quorum over so many memory engines. It shows how a quorum behaves and is not among [`schemes`], for its
/// nodes all die together.
#[cfg(feature = "quorum")]
fn memory_quorum(url: EngineUrl, env: Env) -> Result<Arc<dyn Engine>> {
    // Before they are made: there may be no room for so many.
    let count = url.rest().parse().ok().filter(|count| *count <= leasehold_quorum::NODES_MAX);
    let count = count.ok_or_else(|| {
        let message = format!(
            "`quorum:` takes a number of nodes, up to {}; write `quorum:5`",
            leasehold_quorum::NODES_MAX
        );
        Error::new(ErrorKind::InvalidInput, "engine URL", message)
    })?;
    url.done()?;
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
    fn what_a_url_looks_like_is_one_of_that_engine() {
        for engine in ENGINES {
            let url = EngineUrl::parse(engine.form).unwrap();
            assert!(engine.schemes.contains(&url.scheme()), "{}", engine.form);
        }
    }

    #[cfg(feature = "postgres")]
    #[tokio::test]
    async fn libpqs_keyword_form_reaches_the_postgres_engine() {
        let error = open("host=h password=hunter2:x port=none").await.unwrap_err().to_string();
        assert!(error.starts_with("`port` has an invalid value") && !error.contains("hunter2"), "{error}");
    }

    #[test]
    fn debug_shows_no_password() {
        assert!(!format!("{:?}", connect("redis://:hunter2@h")).contains("hunter2"));
    }
}
