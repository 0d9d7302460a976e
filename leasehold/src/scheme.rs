//! The names that other clients give to the engines' schemes.

use leasehold_core::url::{EngineUrl, missing_scheme, suggestion};
use leasehold_core::{Error, ErrorKind};

/// The drivers that SQLAlchemy names after a `+`. They are listed because a typo in `+advisory` must not select other locks.
const DRIVERS: &[&str] = &[
    "aiomysql",
    "aiosqlite",
    "asyncmy",
    "asyncpg",
    "cymysql",
    "mariadbconnector",
    "mysqlconnector",
    "mysqldb",
    "pg8000",
    "psycopg",
    "psycopg2",
    "psycopg2cffi",
    "psycopg_async",
    "pymysql",
    "pysqlite",
];

/// The scheme that an alias stands for. Any other scheme is returned as it is.
pub(crate) fn canonical(scheme: &str) -> &str {
    match scheme
        .split_once('+')
        .filter(|(_, driver)| DRIVERS.contains(driver))
        .map_or(scheme, |(base, _)| base)
    {
        "arn" => "dynamodb",
        "pgsql" | "postgis" => "postgres",
        "postgresql+advisory" => "postgres+advisory",
        "mysql2" | "trilogy" => "mysql",
        "valkey" => "redis",
        "valkeys" => "rediss",
        "unix" | "redis+socket" | "redis-socket" | "valkey+unix" => "redis+unix",
        "redis-sentinel" | "valkey+sentinel" => "redis+sentinel",
        "rediss-sentinel" => "rediss+sentinel",
        "valkey+cluster" => "redis+cluster",
        "sqlite3" => "sqlite",
        "zk" => "zookeeper",
        other => other,
    }
}

/// The error for a URL whose scheme is not among the `known` ones.
pub(crate) fn unknown(url: &EngineUrl, known: impl Iterator<Item = &'static str> + Clone) -> Error {
    let scheme = url.scheme();
    // `HOST:PORT` and `USER:PASSWORD@HOST` parse as a scheme and a rest.
    let has_login = !url.raw().starts_with('/') && url.raw().contains('@');
    let message = if let Some(feature) = left_out(scheme, known.clone()).filter(|_| !has_login) {
        format!("this build has no engine `{scheme}:`; enable the Cargo feature `{feature}`")
    } else if has_login || url.raw().starts_with(|c: char| c.is_ascii_digit()) {
        return missing_scheme();
    } else if matches!(scheme, "http" | "https") {
        let s = if scheme == "https" { "s" } else { "" };
        format!(
            "`{scheme}://` does not say which engine it is; write `leasehold{s}://`, `etcd{s}://` or `consul{s}://` in its place"
        )
    } else {
        format!("unknown engine `{scheme}:`; {}", suggestion(scheme, known, "this build has no engines"))
    };
    Error::new(ErrorKind::InvalidInput, "engine URL", message)
}

/// The Cargo feature of the engine that a lower-case URL scheme or its alias selects, whether or not this build has it.
pub fn feature_of(scheme: &str) -> Option<&'static str> {
    Some(match canonical(scheme).split('+').next()? {
        "config" if scheme == "config" => "config",
        "consul" | "consuls" => "consul",
        "dynamodb" => "dynamodb",
        "etcd" | "etcds" => "etcd",
        "leasehold" | "leaseholds" => "remote",
        "mariadb" | "mysql" => "mysql",
        "postgres" | "postgresql" => "postgres",
        "redis" | "rediss" => "redis",
        "redlock" => "redlock",
        "sqlite" => "sqlite",
        "zookeeper" => "zookeeper",
        _ => return None,
    })
}

/// The feature that would add this scheme to a build with the `known` ones.
fn left_out(scheme: &str, mut known: impl Iterator<Item = &'static str>) -> Option<&'static str> {
    feature_of(scheme).filter(|&feature| !known.any(|known| feature_of(known) == Some(feature)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_name_their_engines() {
        for (alias, scheme) in [
            ("postgresql+psycopg2", "postgresql"),
            ("postgresql+advisory", "postgres+advisory"),
            ("postgres+advisry", "postgres+advisry"),
            ("mysql+pymysql", "mysql"),
            ("mysql+getlock", "mysql+getlock"),
            ("arn", "dynamodb"),
            ("valkeys", "rediss"),
            ("unix", "redis+unix"),
            ("redis+socket", "redis+unix"),
            ("sqlite3", "sqlite"),
            ("zk", "zookeeper"),
        ] {
            assert_eq!(canonical(alias), scheme);
        }
    }

    #[test]
    fn an_unknown_scheme_is_explained() {
        let known = ["memory", "postgres", "postgres+advisory"];
        for (url, remedy) in [
            ("redis+cluster://h", "feature `redis`"),
            ("mariadb+getlock://h", "feature `mysql`"),
            ("config:leasehold.toml", "feature `config`"),
            ("postgresx://h", "did you mean `postgres`?"),
            ("oracle://h", "expected one of `memory`, "),
            ("https://h:2379", "`leaseholds://`, `etcds://` or `consuls://`"),
            ("leaseholds://h", "feature `remote`"),
            ("cache.example.com:6380,password=hunter2,ssl=True", "no scheme"),
            ("zk1:2181/kafka", "no scheme"),
            ("me:hunter2@tcp(h:3306)/app?parseTime=true", "no scheme"),
        ] {
            let error = unknown(&EngineUrl::parse(url).unwrap(), known.into_iter()).to_string();
            assert!(error.contains(remedy) && !error.contains("hunter2"), "{url}: {error}");
        }
    }
}
