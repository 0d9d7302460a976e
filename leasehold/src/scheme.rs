//! Resolves the aliases of schemes, and explains an unknown scheme.

use leasehold_core::url::{EngineUrl, missing_scheme, suggestion};
use leasehold_core::{Error, ErrorKind};

use crate::table::{ROWS, row_of};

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
    let scheme = scheme
        .split_once('+')
        .filter(|(_, driver)| DRIVERS.contains(driver))
        .map_or(scheme, |(base, _)| base);
    let mut aliases = ROWS.iter().flat_map(|row| row.aliases);
    aliases.find(|(alias, _)| *alias == scheme).map_or(scheme, |(_, scheme)| scheme)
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
        let choices = http_schemes(scheme == "https");
        format!("`{scheme}://` does not say which engine it is; write {choices} in its place")
    } else {
        format!("unknown engine `{scheme}:`; {}", suggestion(scheme, known, "this build has no engines"))
    };
    Error::new(ErrorKind::InvalidInput, "engine URL", message)
}

/// The schemes that a user may have meant by `http` or `https`, as a list in words.
fn http_schemes(tls: bool) -> String {
    let schemes =
        ROWS.iter().rev().filter(|row| row.uses_http).filter_map(|row| row.schemes.get(usize::from(tls)));
    let mut quoted: Vec<_> = schemes.map(|scheme| format!("`{scheme}://`")).collect();
    let last = quoted.pop().unwrap_or_default();
    format!("{} or {last}", quoted.join(", "))
}

/// The Cargo feature of the engine that a lower-case URL scheme or its alias selects, whether or not this build has it.
pub fn feature_of(scheme: &str) -> Option<&'static str> {
    if scheme == "config" {
        return Some("config");
    }
    let scheme = canonical(scheme);
    row_of(scheme).or_else(|| row_of(scheme.split_once('+')?.0))?.build.feature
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
