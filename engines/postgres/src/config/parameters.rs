//! Collects libpq's parameters from their sources. The URL overrides the service file, which overrides the environment.

use std::collections::BTreeMap;

use leasehold_core::url::EngineUrl;
use leasehold_core::{Error, Result};

use super::foreign::{IGNORED, UNSUPPORTED, Unsupported};
use super::service;
use crate::error::bad_url;

/// The supported URL parameters. Each entry has libpq's name first, followed by the names that other clients use.
const NAMES: &[&[&str]] = &[
    &["host"],
    &["hostaddr"],
    &["port"],
    &["dbname", "database"],
    &["user", "username"],
    &["password"],
    &["passfile"],
    &["service"],
    &["options"],
    &["application_name", "ApplicationName"],
    &["fallback_application_name"],
    &["connect_timeout", "connectTimeout", "loginTimeout"],
    &["channel_binding", "channelBinding"],
    &["keepalives"],
    &["keepalives_idle"],
    &["keepalives_interval"],
    &["keepalives_count", "keepalives_retries"],
    &["tcp_user_timeout"],
    &["sslnegotiation"],
    &["sslsni"],
    &["sslcertmode"],
];

/// Variables that select the lock space. They are ignored if the URL names a host, because such a URL must reach the same
/// locks in every environment.
pub(super) const LOCK_SPACE_VARIABLES: &[(&str, &str)] = &[
    ("service", "PGSERVICE"),
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("dbname", "PGDATABASE"),
    ("options", "PGOPTIONS"),
];

/// Variables that apply to every URL. `sslmode` and the certificate files of the URL itself are in `UrlTls`.
const VARIABLES: &[(&str, &str)] = &[
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("passfile", "PGPASSFILE"),
    ("application_name", "PGAPPNAME"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("sslsni", "PGSSLSNI"),
    ("sslcertmode", "PGSSLCERTMODE"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Url,
    Service,
    Variable(&'static str),
}

/// Parameters by libpq's names.
#[derive(Default)]
pub(super) struct Parameters {
    values: BTreeMap<&'static str, (String, Source)>,
    /// The hosts in the URL's authority part. They are kept as a list because one of them may contain a comma, which would
    /// be a separator in the parameter `host`.
    url_hosts: Vec<String>,
    /// Whether the URL itself names a host.
    pub(super) names_host: bool,
    /// The unsupported options that the URL or the service gives a harmless value, which overrides their variables.
    pub(super) waived: Vec<&'static str>,
}

impl Parameters {
    /// Takes the parameters out of the URL, and adds those of the other sources.
    pub(super) fn collect(url: &mut EngineUrl) -> Result<Self> {
        let mut all = Self::default();
        all.read_authority_and_path(url)?;
        all.take_options(url)?;
        all.names_host = all.get("host").or(all.get("hostaddr")).is_some();
        let lock_space = if all.names_host { &[] } else { LOCK_SPACE_VARIABLES };
        let service = all.get("service").map(str::to_owned);
        if let Some(service) = service.or_else(|| url.variable("PGSERVICE").filter(|_| !all.names_host)) {
            all.read_service(url, &service)?;
        }
        for (name, variable) in lock_space.iter().chain(VARIABLES) {
            if let Some(value) = url.variable(variable) {
                all.values.entry(name).or_insert((value, Source::Variable(variable)));
            }
        }
        Ok(all)
    }

    /// The value of a parameter. As in libpq, an empty one means the default.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(|(value, _)| value.as_str()).filter(|value| !value.is_empty())
    }

    pub(super) fn source(&self, name: &str) -> Option<Source> {
        self.get(name).and(self.values.get(name)).map(|(_, source)| *source)
    }

    /// Names the parameter by where the user has set it, for error messages.
    pub(super) fn label(&self, name: &str) -> String {
        match self.source(name) {
            Some(Source::Variable(variable)) => format!("`{variable}`"),
            Some(Source::Service) => format!("`{name}` in the service file"),
            Some(Source::Url) | None => format!("`{name}`"),
        }
    }

    /// The error for a bad value. It does not quote the value, which may be a misplaced password.
    pub(super) fn invalid(&self, name: &str, expected: &str) -> Error {
        bad_url(format!("{} has an invalid value; expected {expected}", self.label(name)))
    }

    /// The hosts in order. An empty one is the default socket.
    pub(super) fn hosts(&self) -> Vec<String> {
        match self.get("host") {
            None => Vec::new(),
            Some(hosts) if hosts == self.url_hosts.join(",") => self.url_hosts.clone(),
            Some(hosts) => hosts.split(',').map(str::to_owned).collect(),
        }
    }

    fn set(&mut self, name: &'static str, value: impl Into<String>) {
        self.values.insert(name, (value.into(), Source::Url));
    }

    /// Reads `USER:PASSWORD@HOST:PORT/DATABASE` with the driver's parser.
    fn read_authority_and_path(&mut self, url: &mut EngineUrl) -> Result<()> {
        let example = format!("{}://USER:PASSWORD@HOST:5432/DATABASE", url.scheme());
        let text = format!("postgres://{}", url.behind_slashes(&example)?);
        // The driver's error may quote the password.
        let written: tokio_postgres::Config = text
            .parse()
            .map_err(|_| bad_url(format!("the URL has an invalid host or port; write `{example}`")))?;
        let mut database = written.get_dbname().unwrap_or_default();
        if text.ends_with('/')
            && let Some(trimmed) = database.strip_suffix('/')
        {
            url.warn(
                "the `/` after the database's name is ignored",
                "remove it, or write `%2F` if it is part of the name",
            );
            database = trimmed;
        }
        let hosts = written.get_hosts().iter().map(|host| crate::system::host_text(host).into_owned());
        self.url_hosts = hosts.collect();
        // The driver fills in the default port, which must not override that of a service.
        let has_port = text.contains(":5432") || written.get_ports().iter().any(|port| *port != 5432);
        let ports: Vec<String> =
            written.get_ports().iter().filter(|_| has_port).map(u16::to_string).collect();
        for (name, value) in [
            ("host", self.url_hosts.join(",")),
            ("port", ports.join(",")),
            ("dbname", database.to_owned()),
            ("user", written.get_user().unwrap_or_default().to_owned()),
            ("password", String::from_utf8_lossy(written.get_password().unwrap_or_default()).into_owned()),
        ] {
            if !value.is_empty() {
                self.set(name, value);
            }
        }
        Ok(())
    }

    fn take_options(&mut self, url: &mut EngineUrl) -> Result<()> {
        let repeated_hosts = url.clone().take_all(&["host"]);
        for names in NAMES {
            if let Some(value) = url.take_any(names) {
                self.set(names[0], value);
            }
        }
        // sqlx's form of `options=-c KEY=VALUE`.
        for (key, value) in url.take_keyed("options") {
            let setting = format!("{key}={value}").replace('\\', r"\\").replace(' ', r"\ ");
            let options = format!("{} -c {setting}", self.get("options").unwrap_or_default());
            self.set("options", options.trim_start());
        }
        // SQLAlchemy lists servers as `host=a:5432&host=b:5433`. Without a port, the last `host` wins, as in libpq.
        let servers: Vec<_> = repeated_hosts.iter().map(|(_, host)| split_port(host)).collect();
        if servers.iter().any(|(_, port)| !port.is_empty()) {
            let (hosts, ports): (Vec<_>, Vec<_>) = servers.into_iter().unzip();
            self.set("host", hosts.join(","));
            self.set("port", ports.join(","));
        }
        if let Some((_, path)) = url.take_all(&["unix_sock"]).pop() {
            let (directory, port) = path
                .rsplit_once("/.s.PGSQL.")
                .ok_or_else(|| self.invalid("unix_sock", "a path such as `/run/postgresql/.s.PGSQL.5432`"))?;
            self.set("host", directory);
            self.set("port", port);
        }
        url.ignore(IGNORED);
        for option in UNSUPPORTED {
            for (_, value) in url.take_all(&[option.name]) {
                self.waive(option, &value, "the URL")?;
            }
        }
        Ok(())
    }

    fn read_service(&mut self, url: &EngineUrl, service: &str) -> Result<()> {
        let section = format!("the service `{service}`");
        for (keyword, value) in service::read(url, service)? {
            let mut known = NAMES.iter().map(|names| names[0]).chain(VARIABLES.iter().map(|(name, _)| *name));
            if let Some(name) = known.find(|name| *name == keyword && keyword != "service") {
                self.values.entry(name).or_insert((value, Source::Service));
            } else if let Some(option) = UNSUPPORTED.iter().find(|option| option.name == keyword) {
                self.waive(option, &value, &section)?;
            } else if !IGNORED.contains(&keyword.as_str()) {
                return Err(bad_url(format!("{section} has the unknown parameter `{keyword}`; remove it")));
            }
        }
        Ok(())
    }

    fn waive(&mut self, option: &Unsupported, value: &str, source: &str) -> Result<()> {
        if !option.accepts(value) {
            let Unsupported { name, reason, .. } = option;
            return Err(bad_url(format!("cannot honour `{name}`: {reason}; remove it from {source}")));
        }
        self.waived.push(option.name);
        Ok(())
    }
}

/// Splits `HOST:PORT`. A socket directory and an IPv6 address without brackets have no port.
fn split_port(host: &str) -> (&str, &str) {
    let is_name =
        |name: &str| !name.contains([':', '/', ',']) || name.starts_with('[') && name.ends_with(']');
    let is_port = |port: &str| port.parse::<u16>().is_ok();
    host.rsplit_once(':').filter(|(name, port)| is_name(name) && is_port(port)).unwrap_or((host, ""))
}
