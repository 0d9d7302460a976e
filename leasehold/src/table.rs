//! The table of engines. To add an engine, add its Cargo feature and a row here.
//!
//! Every build has every row, so that it can name the missing feature for a URL and knows each engine's secrets.

use std::sync::Arc;

use leasehold_core::kit::Work;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, EngineInfo, Env, Error, ErrorKind, Memory, Result};

/// One engine.
pub(crate) struct Row {
    /// The schemes of its URLs. The first is the engine's name.
    pub(crate) schemes: &'static [&'static str],
    /// The schemes of other clients, each with the scheme that it stands for.
    pub(crate) aliases: &'static [(&'static str, &'static str)],
    /// An example URL.
    pub(crate) form: &'static str,
    /// Whether users may write its first two schemes as `http` and `https` by mistake.
    pub(crate) uses_http: bool,
    /// The environment variables that hold its credentials or point at them.
    pub(crate) secret_variables: &'static [&'static str],
    /// What to advise if the user passes a credential callback and the engine does not support one.
    pub(crate) instead_of_callback: Option<&'static str>,
    pub(crate) build: Build,
    /// Replaces `build` behind a lock service.
    #[cfg_attr(not(feature = "config"), expect(dead_code))]
    pub(crate) for_service: Option<Build>,
}

/// An engine's Cargo feature, and its code if the feature is enabled.
pub(crate) struct Build {
    pub(crate) feature: Option<&'static str>,
    pub(crate) factory: Option<Factory>,
}

/// The entry points of an engine's crate.
pub(crate) struct Factory {
    pub(crate) info: fn() -> EngineInfo,
    /// Validates a URL without connecting.
    pub(crate) check: fn(EngineUrl) -> Result<()>,
    pub(crate) open: fn(EngineUrl, Env) -> Opening,
}

type Opening = Work<Result<Arc<dyn Engine>>>;

/// The [`Build`] of an engine whose module has `info` and `Config::from_url`, or of one that names its own functions for these.
macro_rules! build {
    ($feature:literal, $($module:ident)::+, $open:expr) => {
        build!($feature, info: $($module)::+::info, parse: $($module)::+::Config::from_url, open: $open)
    };
    ($feature:literal, info: $info:expr, parse: $parse:expr, open: $open:expr) => {
        Build {
            feature: Some($feature),
            #[cfg(feature = $feature)]
            factory: Some(Factory {
                info: || $info().to_owned(),
                check: |url| $parse(url).map(drop),
                open: |url, env| Box::pin(async { Ok(Arc::new($open($parse(url)?, env).await?) as _) }),
            }),
            #[cfg(not(feature = $feature))]
            factory: None,
        }
    };
}

/// The defaults of a row.
const ROW: Row = Row {
    schemes: &[],
    aliases: &[],
    form: "",
    uses_http: false,
    secret_variables: &[],
    instead_of_callback: None,
    build: Build { feature: None, factory: None },
    for_service: None,
};

pub(crate) const NO_LOGIN: &str = "this engine has no login, so remove it, or name another engine";
const USE_AWS_PROFILE: &str = "use an AWS profile with `credential_process`";

const AWS_SECRETS: &[&str] = &[
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
];
const MYSQL_SECRETS: &[&str] = &["MYSQL_PWD"];
const POSTGRES_SECRETS: &[&str] = &["PGPASSWORD", "PGPASSFILE", "PGSERVICEFILE", "PGSSLKEY"];
const REDIS_SECRETS: &[&str] = &["REDISCLI_AUTH", "VALKEYCLI_AUTH"];

pub(crate) static ROWS: &[Row] = &[
    Row { schemes: &["memory"], form: "memory:", instead_of_callback: Some(NO_LOGIN), build: MEMORY, ..ROW },
    Row {
        schemes: &["consul", "consuls"],
        form: "consul://HOST,HOST,HOST",
        uses_http: true,
        secret_variables: &[
            "CONSUL_HTTP_TOKEN",
            "CONSUL_HTTP_TOKEN_FILE",
            "CONSUL_HTTP_AUTH",
            "CONSUL_CLIENT_KEY",
        ],
        build: build!("consul", leasehold_consul, leasehold_consul::open),
        ..ROW
    },
    Row {
        schemes: &["dynamodb"],
        aliases: &[("arn", "dynamodb")],
        form: "dynamodb://TABLE?region=REGION",
        secret_variables: AWS_SECRETS,
        instead_of_callback: Some(USE_AWS_PROFILE),
        build: build!("dynamodb", leasehold_dynamodb, leasehold_dynamodb::DynamoDb::open),
        ..ROW
    },
    Row {
        schemes: &["etcd", "etcds"],
        form: "etcd://HOST,HOST,HOST",
        uses_http: true,
        secret_variables: &["ETCDCTL_USER", "ETCDCTL_PASSWORD", "ETCDCTL_KEY"],
        build: build!("etcd", leasehold_etcd, leasehold_etcd::open),
        ..ROW
    },
    Row {
        schemes: &["kubernetes"],
        aliases: &[("k8s", "kubernetes")],
        form: "kubernetes://NAMESPACE",
        secret_variables: &["KUBECONFIG"],
        instead_of_callback: Some("use `tokenFile` or an `exec` plug-in in the kubeconfig"),
        build: build!("kubernetes", leasehold_kubernetes, leasehold_kubernetes::open),
        ..ROW
    },
    Row {
        schemes: &["leasehold", "leaseholds"],
        form: "leasehold://HOST",
        uses_http: true,
        secret_variables: &["LEASEHOLD_BEARER_TOKEN"],
        build: build!("remote", leasehold_remote, leasehold_remote::Remote::open),
        ..ROW
    },
    Row {
        schemes: &["mysql", "mariadb"],
        aliases: &[("mysql2", "mysql"), ("trilogy", "mysql")],
        form: "mysql://USER@HOST/DATABASE",
        secret_variables: MYSQL_SECRETS,
        build: build!("mysql", leasehold_mysql, leasehold_mysql::MySql::open),
        ..ROW
    },
    Row {
        schemes: &["mysql+getlock", "mariadb+getlock"],
        form: "mysql+getlock://USER@HOST/DATABASE",
        secret_variables: MYSQL_SECRETS,
        build: build!("mysql", leasehold_mysql::getlock, leasehold_mysql::getlock::GetLock::open),
        ..ROW
    },
    Row {
        schemes: &["postgres", "postgresql"],
        aliases: &[("pgsql", "postgres"), ("postgis", "postgres")],
        form: "postgres://USER@HOST/DATABASE",
        secret_variables: POSTGRES_SECRETS,
        build: build!("postgres", leasehold_postgres, leasehold_postgres::Postgres::open),
        ..ROW
    },
    Row {
        schemes: &["postgres+advisory"],
        aliases: &[("postgresql+advisory", "postgres+advisory")],
        form: "postgres+advisory://USER@HOST/DATABASE",
        secret_variables: POSTGRES_SECRETS,
        build: build!("postgres", leasehold_postgres::advisory, leasehold_postgres::advisory::Advisory::open),
        ..ROW
    },
    Row {
        schemes: &[
            "redis",
            "rediss",
            "redis+unix",
            "redis+sentinel",
            "redis+cluster",
            "rediss+sentinel",
            "rediss+cluster",
        ],
        aliases: &[
            ("valkey", "redis"),
            ("valkeys", "rediss"),
            ("unix", "redis+unix"),
            ("redis+socket", "redis+unix"),
            ("redis-socket", "redis+unix"),
            ("valkey+unix", "redis+unix"),
            ("redis-sentinel", "redis+sentinel"),
            ("valkey+sentinel", "redis+sentinel"),
            ("rediss-sentinel", "rediss+sentinel"),
            ("valkey+cluster", "redis+cluster"),
        ],
        form: "redis://HOST",
        secret_variables: REDIS_SECRETS,
        build: build!("redis", leasehold_redis, leasehold_redis::Redis::open),
        ..ROW
    },
    Row {
        schemes: &["redlock"],
        form: "redlock://HOST,HOST,HOST",
        secret_variables: REDIS_SECRETS,
        build: build!("redlock", crate::redlock, crate::redlock::open),
        ..ROW
    },
    Row {
        schemes: &["s3"],
        form: "s3://BUCKET/PREFIX?region=REGION",
        secret_variables: AWS_SECRETS,
        instead_of_callback: Some(USE_AWS_PROFILE),
        build: build!("s3", leasehold_s3, leasehold_s3::S3::open),
        ..ROW
    },
    Row {
        schemes: &["sqlite"],
        aliases: &[("sqlite3", "sqlite")],
        form: "sqlite:PATH",
        instead_of_callback: Some(NO_LOGIN),
        build: build!("sqlite", leasehold_sqlite, leasehold_sqlite::Sqlite::open),
        for_service: Some(build!(
            "sqlite",
            info: leasehold_sqlite::service_info,
            parse: |url| leasehold_sqlite::Config::from_url(url).map(leasehold_sqlite::Config::for_service),
            open: leasehold_sqlite::Sqlite::open
        )),
        ..ROW
    },
    Row {
        schemes: &["zookeeper"],
        aliases: &[("zk", "zookeeper")],
        form: "zookeeper://HOST,HOST,HOST/CHROOT",
        build: build!("zookeeper", leasehold_zookeeper, leasehold_zookeeper::open),
        ..ROW
    },
];

const MEMORY: Build = Build {
    feature: None,
    factory: Some(Factory {
        info: || Memory::new(Env::system()).info().clone(),
        check: check_memory,
        open: |url, env| Box::pin(async { check_memory(url).map(|()| Arc::new(Memory::new(env)) as _) }),
    }),
};

fn check_memory(url: EngineUrl) -> Result<()> {
    if !url.rest().is_empty() {
        let message = "`memory:` takes no path; remove the text after the colon";
        return Err(Error::new(ErrorKind::InvalidInput, "engine URL", message));
    }
    url.finish().map(drop)
}

/// The row of a scheme that is not an alias.
pub(crate) fn row_of(scheme: &str) -> Option<&'static Row> {
    ROWS.iter().find(|row| row.schemes.contains(&scheme))
}

/// The engines of this build.
pub(crate) fn built() -> impl Iterator<Item = (&'static Row, &'static Factory)> + Clone {
    ROWS.iter().filter_map(|row| Some((row, row.build.factory.as_ref()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_is_consistent() {
        for row in ROWS {
            assert_eq!(EngineUrl::parse(row.form).unwrap().scheme(), row.schemes[0]);
            for (alias, scheme) in row.aliases {
                assert!(row.schemes.contains(scheme) && row_of(alias).is_none(), "{alias}");
            }
        }
        for (row, factory) in built() {
            assert_eq!((factory.info)().engine, row.schemes[0]);
        }
    }
}
