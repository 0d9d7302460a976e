//! Where a URL's locks are, and whether the `leasehold` command would look for them elsewhere.

use std::collections::BTreeMap;

use leasehold::url::{EngineUrl, decode, format_address, host_and_port};
use leasehold_core::examine::exclusion_at_risk;
use leasehold_core::text::{self, FILE_BYTES_MAX};

use crate::check_url;

/// Describes where a URL's locks are stored (its lock space), without secrets. The usual ways to write the URL of one lock
/// space give the same text, but two DNS names of one host do not.
pub fn location(text: &str) -> String {
    let Ok(mut url) = EngineUrl::parse(text) else { return "an invalid URL".into() };
    let engine = check_url(text, true).unwrap_or_else(|_| url.scheme().to_owned());
    if engine == "sqlite" {
        let path = url.rest().strip_prefix("//").unwrap_or(url.rest());
        let path = leasehold_core::system::drive_path(path).unwrap_or(path);
        return format!("sqlite:{}", std::fs::canonicalize(path).unwrap_or_else(|_| path.into()).display());
    }
    // A JDBC failover mode, as in `mariadb:sequential://`, does not change where the locks are stored.
    if let Some((mode, _)) = url.rest().split_once("://").filter(|(mode, _)| !mode.contains('/'))
        && let Ok(plain) = EngineUrl::parse(&text.replacen(&format!("{mode}://"), "//", 1))
    {
        url = plain;
    }
    // Some drivers accept options, which can include passwords, among the hosts or in the path. If either contains `=`, return
    // only the engine's name.
    let parts = url.login_hosts_path("").ok().map(|(_, hosts, path)| [hosts, path].map(decode));
    let (hosts, path) = match parts {
        Some([Ok(hosts), Ok(path)]) if !hosts.contains('=') && !path.contains('=') => (hosts, path),
        _ => return format!("{engine}:"),
    };
    let usual_port = match engine.split('+').next() {
        Some("postgres") => 5432,
        Some("mysql") => 3306,
        Some("redis") => 6379,
        _ => 0,
    };
    let port = url.take("port").and_then(|port| port.parse().ok()).unwrap_or(usual_port);
    let address = |text: &str| match host_and_port(&text.to_ascii_lowercase(), port, "") {
        Ok((host, port)) => {
            let host = if matches!(&*host, "127.0.0.1" | "::1") { "localhost" } else { &host };
            format_address(host, port).trim_end_matches(":0").to_owned()
        }
        Err(_) => text.split(':').next().unwrap_or_default().to_owned(),
    };
    let mut hosts: Vec<_> =
        url.take_any(&["host", "socket"]).unwrap_or(hosts).split(',').map(address).collect();
    hosts.sort();
    let path = url.take_any(&["dbname", "database", "db"]).unwrap_or(path);
    let search_path = url
        .take_any(&["search_path", "currentSchema"])
        .or_else(|| Some(url.take("options")?.split_once("search_path=")?.1.split(' ').next()?.to_owned()));
    let schema = url.take("schema").or(search_path).filter(|schema| schema != "public");
    let options = [("schema", schema), ("prefix", url.take("prefix")), ("service", url.take("service"))];
    let options: Vec<_> =
        options.into_iter().filter_map(|(key, value)| Some(format!("{key}={}", value?))).collect();
    format!("{engine}://{}/{path}?{}", hosts.join(","), options.join("&"))
        .trim_end_matches(['?', '/'])
        .to_owned()
}

/// Returns a warning if `url`, which was chosen by default, names a different lock space than the environment variables of
/// the `leasehold` command do. The caller appends the remedy.
pub fn other_engine_warning(url: &str, variables: Option<&BTreeMap<String, String>>) -> Option<String> {
    let read = |name: &'static str| {
        let value = variables.map_or_else(|| std::env::var(name).ok(), |all| all.get(name).cloned());
        Some((name, value.filter(|value| !value.trim().is_empty())?))
    };
    let (name, value) =
        ["LEASEHOLD_ENGINE", "LEASEHOLD_ENGINE_FILE", "LEASEHOLD_CONFIG"].into_iter().find_map(read)?;
    let named = match name {
        "LEASEHOLD_ENGINE" => location(&value),
        "LEASEHOLD_CONFIG" => "a configuration file".into(),
        // Read only a regular file. Reading a pipe could block, or consume the URL that another reader needs.
        _ => match text::read_regular(&value, FILE_BYTES_MAX) {
            Ok(url) => location(&url),
            Err(_) => "a file that cannot be read".into(),
        },
    };
    let own = location(url);
    (named != own).then(|| {
        exclusion_at_risk(format_args!(
            "{name} names {named}, but this program's locks are in {own} by default, so callers that follow the variable may not \
             see them"
        ))
    })
}
