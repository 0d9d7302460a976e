//! Turns the collected parameters into the driver's configuration, and warns where they leave the lock space in doubt.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use leasehold_core::Result;
use leasehold_core::mark::Mark;
use leasehold_core::text::{HAS_INVALID, INVALID};
use leasehold_core::url::{EngineUrl, parse_duration};
use tokio_postgres::Config;

use super::parameters::{LOCK_SPACE_VARIABLES, Parameters, Source};
use super::passfile;
use crate::error::bad_url;
use crate::system::{default_host, home_file};

/// Parameters that the driver parses, and their valid values.
const PARSED_BY_DRIVER: &[(&str, &str)] = &[
    ("hostaddr", "IP addresses separated by commas"),
    ("port", "port numbers separated by commas"),
    ("channel_binding", "`disable`, `prefer` or `require`"),
    ("sslnegotiation", "`postgres` or `direct`"),
    ("keepalives", "`0` or `1`"),
    ("keepalives_idle", "a number of seconds"),
    ("keepalives_interval", "a number of seconds"),
];

pub(super) fn configure(parameters: &Parameters, url: &mut EngineUrl) -> Result<Config> {
    let mut server = parse_by_driver(parameters)?;
    add_hosts(&mut server, parameters, url)?;
    let user = match parameters.get("user") {
        Some(user) => user.to_owned(),
        None => whoami::username().map_err(|_| {
            bad_url("the URL names no user, and this process has no login name; set `PGUSER`")
                .with_mark(Mark::UrlLogin)
        })?,
    };
    match parameters.get("dbname") {
        // psql accepts a whole URL as the database name. Refuse that here, because the server's error would show the URL's
        // password.
        Some(name) if name.contains("://") => {
            return Err(parameters.invalid("dbname", "the name of a database, not a URL"));
        }
        Some(name) => drop(server.dbname(name)),
        None if parameters.source("user") == Some(Source::Url) => {}
        None => url.warn_of_exclusion(
            format!(
                "the URL names no database and no user, so the locks are in the database `{user}`, and other users' locks are \
                 elsewhere"
            ),
            "name the database",
        ),
    }
    server.user(user);
    parameters.get("password").map(|password| server.password(password));
    parameters.get("options").map(|options| server.options(options));
    let name = parameters.get("application_name").or(parameters.get("fallback_application_name"));
    server.application_name(name.unwrap_or("leasehold"));
    add_timeouts(&mut server, parameters)?;
    if parameters.names_host {
        warn_of_unused_variables(&server, parameters, url);
    }
    Ok(server)
}

fn parse_by_driver(parameters: &Parameters) -> Result<Config> {
    let (mut keywords, mut server) = (String::new(), Config::new());
    for (name, expected) in PARSED_BY_DRIVER {
        if let Some(value) = parameters.get(name) {
            keywords += &format!("{name}='{}' ", value.replace('\\', "\\\\").replace('\'', "\\'"));
            server = keywords.parse().map_err(|_| parameters.invalid(name, expected))?;
        }
    }
    Ok(server)
}

fn add_hosts(server: &mut Config, parameters: &Parameters, url: &mut EngineUrl) -> Result<()> {
    let (mut hosts, addresses) = (parameters.hosts(), server.get_hostaddrs().len());
    if hosts.is_empty() && addresses == 0 {
        url.warn_of_exclusion(
            "the URL names no host and `PGHOST` is not set, so the locks are in this machine's server",
            "name the host",
        );
        hosts.push(String::new());
    }
    let count = hosts.len().max(addresses);
    if !hosts.is_empty() && addresses != 0 && addresses != hosts.len() {
        return Err(parameters.invalid("hostaddr", "one address for each host"));
    }
    if ![0, 1, count].contains(&server.get_ports().len()) {
        return Err(parameters.invalid("port", "one port, or one for each host"));
    }
    if server.get_ports().is_empty() {
        for _ in 0..count {
            server.port(5432);
        }
    }
    for host in &hosts {
        if host.is_empty() {
            server.host(default_host());
        } else if host.starts_with('/') {
            leasehold_core::system::check_unix_socket()?;
            server.host(host);
        } else if host.contains(['@', '/', '=']) {
            return Err(parameters
                .invalid("host", "a host name, an IP address or the absolute path of a socket directory"));
        } else {
            server.host(host.trim_start_matches('[').trim_end_matches(']'));
        }
    }
    Ok(())
}

/// Sets the parameters that the driver's parser reads differently from libpq. Zero means the default.
fn add_timeouts(server: &mut Config, parameters: &Parameters) -> Result<()> {
    let number = |name, expected| {
        let number = parameters.get(name).map_or(Ok(0), str::parse::<u32>);
        number.map(|number| (number > 0).then_some(number)).map_err(|_| parameters.invalid(name, expected))
    };
    if let Some(count) = number("keepalives_count", "a number")? {
        server.keepalives_retries(count);
    }
    if let Some(millis) = number("tcp_user_timeout", "a number of milliseconds")? {
        server.tcp_user_timeout(Duration::from_millis(millis.into()));
    }
    if let Some(timeout) = parameters.get("connect_timeout").filter(|timeout| !timeout.starts_with('-')) {
        let timeout = parse_duration(timeout)
            .map_err(|_| parameters.invalid("connect_timeout", "a number of seconds"))?;
        if !timeout.is_zero() {
            server.connect_timeout(timeout);
        }
    }
    Ok(())
}

/// The warnings quote no value, because `PGOPTIONS` and `PGDATABASE` may hold a password.
fn warn_of_unused_variables(server: &Config, parameters: &Parameters, url: &mut EngineUrl) {
    let ports: Vec<String> = server.get_ports().iter().map(u16::to_string).collect();
    for (name, variable) in LOCK_SPACE_VARIABLES {
        let Some(value) = url.variable(variable) else { continue };
        let is_same = match *name {
            "port" => ports.join(",") == value || ports.iter().all(|port| *port == value),
            "dbname" => server.get_dbname().or(server.get_user()) == Some(value.as_str()),
            "hostaddr" => parameters.get(name).or(parameters.get("host")) == Some(value.as_str()),
            _ => parameters.get(name) == Some(value.as_str()),
        };
        if !is_same {
            url.warn_of_exclusion(
                format!("`{variable}` is set but not used, because the URL names a host"),
                "unset it, or put its value in the URL",
            );
        }
    }
}

/// The password file, if there is a usable one, and whether it has a password for one of the servers.
pub(super) fn passfile(
    parameters: &Parameters,
    server: &Config,
    url: &mut EngineUrl,
) -> Option<(PathBuf, bool)> {
    let named = parameters.get("passfile");
    let file = named.map(PathBuf::from).or_else(|| home_file(url, ".pgpass"))?;
    let has_password = passfile::read(&file).and_then(|contents| {
        let passwords = passfile::passwords(&contents, server);
        if passwords.iter().flatten().any(|byte| char::from(*byte) == INVALID) {
            return Err(io::Error::other(format!("the password for this login {HAS_INVALID}")));
        }
        Ok(!passwords.is_empty())
    });
    match has_password {
        Ok(has_password) => return Some((file, has_password)),
        // Most users have no `~/.pgpass`, and a service's `HOME` may be another user's.
        Err(e) if named.is_none() && (e.kind() == io::ErrorKind::PermissionDenied || !file.exists()) => {}
        Err(e) => url.warn(
            format!("the password file `{}` is ignored: {e}", file.display()),
            "remove it if it is not needed",
        ),
    }
    None
}
