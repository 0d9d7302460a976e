//! Finds the servers or the socket, in the URL or else in the environment.

use leasehold_core::Result;
use leasehold_core::url::{EngineUrl, decode, host_and_port};

use super::{PORT, enclosed, refuse};

/// JDBC's failover modes, as in `jdbc:mariadb:sequential://`. They are ignored, because locks always need the primary.
const FAILOVER_MODES: [&str; 6] =
    ["aurora:", "failover:", "load-balance-read:", "loadbalance:", "replication:", "sequential:"];

const VARIABLES: [&str; 3] = ["MYSQL_HOST", "MYSQL_TCP_PORT", "MYSQL_UNIX_PORT"];

type Servers = Vec<(String, u16)>;

/// The parts of a URL before its options. `login` and `database` are not decoded.
pub(super) struct Location {
    pub(super) login: String,
    pub(super) servers: Servers,
    pub(super) socket: Option<String>,
    pub(super) database: String,
}

pub(super) fn take(url: &mut EngineUrl, example: &str) -> Result<Location> {
    let option = url.take_any(&["socket", "unix_socket", "socketPath", "localSocket"]);
    let option = option.map(|path| enclosed(&path, "(").unwrap_or(&path).to_owned());
    let plain = match FAILOVER_MODES.iter().find_map(|mode| url.raw().strip_prefix(mode)) {
        Some(rest) => EngineUrl::parse(&format!("{}:{rest}", url.scheme()))?,
        None => url.clone(),
    };
    let (login, hosts, path) = plain.login_hosts_path(example)?;
    let (hosts, socket, database) = match socket_as_host(hosts, path).filter(|_| option.is_none()) {
        Some((socket, database)) => ("", Some(decode(&socket)?), database),
        None => (hosts, option, path.to_owned()),
    };
    let (servers, socket) = if hosts.is_empty() && socket.is_none() {
        from_environment(url, example)?
    } else {
        let servers = match hosts {
            "" => vec![(String::new(), PORT)],
            _ => hosts.split(',').map(|text| server(text, example)).collect::<Result<_>>()?,
        };
        warn_of_environment(url, &servers, socket.as_deref());
        (servers, socket)
    };
    Ok(Location { login: login.unwrap_or_default().to_owned(), servers, socket, database })
}

/// The socket and the database, if a socket stands in place of the host: `(/run/my.sock)`, `unix(/run/my.sock)`, `/run%2Fmy.sock` or
/// `%2Frun%2Fmy.sock`.
fn socket_as_host(hosts: &str, path: &str) -> Option<(String, String)> {
    let has_slash = |text: &str| text.to_ascii_uppercase().contains("%2F");
    let (socket, database) = match hosts {
        "(" | "unix(" => {
            let (socket, rest) = path.split_once(')')?;
            (format!("/{socket}"), rest.strip_prefix('/').unwrap_or(rest))
        }
        "" => {
            let (socket, rest) = path.split_once('/').unwrap_or((path, ""));
            (has_slash(socket).then(|| format!("/{socket}"))?, rest)
        }
        _ => (hosts.get(..3).is_some_and(has_slash).then(|| hosts.to_owned())?, path),
    };
    Some((socket, database.to_owned()))
}

/// `HOST:PORT`, Go's `tcp(HOST:PORT)`, or JDBC's `address=(host=HOST)(port=PORT)`.
fn server(text: &str, example: &str) -> Result<(String, u16)> {
    let Some(pairs) = enclosed(text, "address=(") else {
        if text.starts_with('(') {
            return Err(refuse(format!("a host in parentheses is not supported; write `{example}`")));
        }
        return host_and_port(enclosed(text, "tcp(").unwrap_or(text), PORT, example);
    };
    let (mut host, mut port) = ("", None);
    for pair in pairs.split(")(") {
        match pair.split_once('=') {
            Some(("host", value)) => host = value,
            Some(("port", value)) => port = Some(value),
            Some(("type", _) | ("protocol", "tcp")) => {}
            _ => {
                return Err(refuse(format!(
                    "`address=` takes only `host`, `port` and `type`; write `{example}`"
                )));
            }
        }
    }
    from_parts(host, port, example)
}

/// `host` may be an IPv6 address without brackets.
fn from_parts(host: &str, port: Option<&str>, example: &str) -> Result<(String, u16)> {
    let host = if host.parse::<std::net::Ipv6Addr>().is_ok() { format!("[{host}]") } else { host.to_owned() };
    host_and_port(&port.map_or_else(|| host.clone(), |port| format!("{host}:{port}")), PORT, example)
}

fn from_environment(url: &EngineUrl, example: &str) -> Result<(Servers, Option<String>)> {
    let [host, port, socket] = variables(url);
    // As in the `mysql` client, `localhost` means the socket.
    if socket.is_some() && host.as_deref().is_none_or(|host| host == "localhost") {
        return Ok((vec![(String::new(), PORT)], socket));
    }
    if host.is_none() && port.is_none() {
        return Err(refuse(format!(
            "the URL names no server; write `{example}`, add `?socket=PATH`, or set `MYSQL_HOST`"
        )));
    }
    let server = from_parts(host.as_deref().unwrap_or("localhost"), port.as_deref(), example)
        .map_err(|_| refuse("`MYSQL_HOST` must be one host and `MYSQL_TCP_PORT` a port from 1 to 65535"))?;
    Ok((vec![server], None))
}

fn warn_of_environment(url: &mut EngineUrl, servers: &[(String, u16)], socket: Option<&str>) {
    let [host, port, path] = variables(url);
    let differs = [
        host.is_some_and(|host| match socket {
            Some(_) => host != "localhost",
            None => !servers.iter().any(|(named, _)| named.eq_ignore_ascii_case(&host)),
        }),
        port.is_some_and(|port| {
            socket.is_none() && !servers.iter().any(|(_, named)| port.parse() == Ok(*named))
        }),
        path.is_some_and(|path| socket != Some(&path)),
    ];
    for (name, _) in VARIABLES.into_iter().zip(differs).filter(|(_, differs)| *differs) {
        url.warn_of_exclusion(
            format!("`{name}` is ignored because the URL names another server"),
            "unset it, or remove the server from the URL",
        );
    }
}

fn variables(url: &EngineUrl) -> [Option<String>; 3] {
    VARIABLES
        .map(|name| url.variable(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty()))
}
