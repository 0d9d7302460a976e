//! If the service has no file of bearer tokens, this module lets only programs on the same machine use it. Listening on loopback
//! is not enough, because a local browser or proxy can send requests on behalf of remote parties.

use std::net::IpAddr;

use axum::http::HeaderMap;
use axum::http::uri::Authority;
use leasehold::remote::wire::{Code, Problem};

/// The headers that reverse proxies add.
const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

pub(super) fn check(headers: &HeaderMap) -> Result<(), Problem> {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let host = text("host").unwrap_or_default();
    let is_own =
        |origin: &str| origin.split_once("://").is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(host));
    let why = if PROXY_HEADERS.iter().any(|name| headers.contains_key(*name)) {
        "requests through a proxy; connect directly, or start it with `--tokens FILE --behind-proxy`"
    } else if !is_loopback(host) {
        // A web page can make its own domain resolve to a loopback address (DNS rebinding).
        "a `Host` other than `localhost` or a loopback address; use one of those in the URL, or start it with `--tokens FILE`"
    } else if !text("origin").is_none_or(is_own)
        // `Sec-Fetch-Site` is checked too, because browsers send no `Origin` for an image or a link.
        || !matches!(text("sec-fetch-site"), None | Some("same-origin" | "none"))
    {
        "requests from the pages of other sites; open the URL directly"
    } else {
        return Ok(());
    };
    Err(Problem::new(Code::Forbidden, format!("a service without tokens refuses {why}")))
}

fn is_loopback(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let name = authority.host();
    name.strip_suffix('.').unwrap_or(name).eq_ignore_ascii_case("localhost")
        || name.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}
