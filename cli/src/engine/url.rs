//! Recognises engine URLs, and prints them without their secrets.

use leasehold::url::split_scheme;

/// The scheme without `jdbc:` and `+driver`, in lower case, and the text after its colon.
fn split(text: &str) -> Option<(String, &str)> {
    let (scheme, rest) = split_scheme(text.trim()).ok().filter(|_| text.contains(':'))?;
    let scheme = scheme.split('+').next()?.to_owned();
    leasehold::feature_of(&scheme).map(|_| (scheme, rest))
}

/// Whether this is a URL of the SQLite engine.
pub(crate) fn is_sqlite(url: &str) -> bool {
    split(url).is_some_and(|(scheme, _)| scheme.starts_with("sqlite"))
}

/// Whether an argument looks like an engine URL. Names such as `redis:migrate` and `https://example.com` do not.
pub(crate) fn is_engine_url(text: &str) -> bool {
    let is_file =
        |rest: &str| rest.is_empty() || [".db", ".sqlite", ".sqlite3"].iter().any(|e| rest.ends_with(e));
    // libpq's keyword form has no scheme.
    let has_keyword = |keyword| text.split_whitespace().any(|word| word.starts_with(keyword));
    split(text).is_some_and(|(_, rest)| rest.starts_with('/') || is_sqlite(text) && is_file(rest))
        || has_keyword("host=") && ["dbname=", "user=", "password="].into_iter().any(has_keyword)
}

/// Whether a library's URL is that of a lock service: `leasehold://`, an HTTP URL, or `HOST:PORT`.
pub(super) fn is_service_address(text: &str) -> bool {
    let is_port = |rest: &str| rest.split([',', '/']).next().is_some_and(|port| port.parse::<u16>().is_ok());
    split(text).is_none_or(|(scheme, rest)| scheme.starts_with("leasehold") || is_port(rest))
}

/// Whether a URL has a login or options, either of which can hold a secret.
pub(crate) fn may_have_secret(url: &str) -> bool {
    url.contains(['@', '='])
}

/// Only the scheme of a URL.
pub(crate) fn abbreviated(url: &str) -> String {
    split(url).map_or_else(|| "...".into(), |(scheme, _)| format!("{scheme}://..."))
}

/// The hosts and path of a valid URL; `None` if they cannot be told apart from a secret.
pub(crate) fn location(url: &str) -> Option<&str> {
    let (_, rest) = split(url)?;
    let (before, options) = rest.split_once('?').unwrap_or((rest, ""));
    let location = before.rsplit('@').next()?.trim_start_matches("//");
    (!options.contains('@') && !location.contains(['=', ';', '#'])).then_some(location)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_told_apart_from_names() {
        for scheme in leasehold::schemes().filter(|scheme| *scheme != "memory") {
            assert!(is_engine_url(&format!("{scheme}://h")), "{scheme}");
        }
        for url in ["sqlite:", "sqlite:a.db", "jdbc:postgresql://h/d", "VALKEY://h", "host=h dbname=d"] {
            assert!(is_engine_url(url), "{url}");
        }
        for name in
            ["", "job", "redis:migrate", "sqlite:backup", "sqlite-backup:", "https://example.com", "host=a"]
        {
            assert!(!is_engine_url(name), "{name}");
        }
    }

    #[test]
    fn a_location_has_no_secret() {
        for (url, shown) in [
            ("postgres://me:secret@h:1/db?password=secret", Some("h:1/db")),
            ("dynamodb://key:se/cret@locks", Some("locks")),
            ("leaseholds://a,b:1?token=secret", Some("a,b:1")),
            ("sqlite:/a.db", Some("/a.db")),
            ("redis://me:se?cret@h", None),
            ("redis://h:1,password=secret", None),
            ("host=h password=se:cret", None),
        ] {
            assert_eq!(location(url), shown, "{url}");
        }
    }
}
