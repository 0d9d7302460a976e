//! The environment variables of Consul's own client.
//!
//! Variables that decide where the locks are stored apply only if the URL names no host. Variables with credentials
//! fill in what the URL leaves out.

use std::path::PathBuf;

use leasehold_core::Result;
use leasehold_core::tls::{Mode, Options};
use leasehold_core::url::EngineUrl;

use super::address::{Address, is_https};
use super::{Config, Credentials};
use crate::error::bad_url;

const ADDRESS: &str = "CONSUL_HTTP_ADDR";
const SSL: &str = "CONSUL_HTTP_SSL";
const CA_DIRECTORY: &str = "CONSUL_CAPATH";
const NAMESPACE: &str = "CONSUL_NAMESPACE";

fn variable(url: &EngineUrl, name: &str) -> Option<String> {
    url.variable(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Reads a boolean variable, in the spellings that Go accepts.
fn boolean(url: &EngineUrl, name: &str) -> Result<Option<bool>> {
    match variable(url, name).map(|value| value.to_ascii_lowercase()).as_deref() {
        None => Ok(None),
        Some("1" | "t" | "true") => Ok(Some(true)),
        Some("0" | "f" | "false") => Ok(Some(false)),
        Some(_) => Err(bad_url(format!("{name} is not a boolean; set it to `true` or `false`"))),
    }
}

/// The server for a URL that names no host, and the TLS mode if TLS is used.
pub(crate) fn server(url: &mut EngineUrl, tls: &Options) -> Result<(Address, Option<Mode>)> {
    let text = variable(url, ADDRESS).ok_or_else(|| {
        bad_url(format!("the engine URL names no host; write `consul://HOST:8500`, or set {ADDRESS}"))
    })?;
    let by_variable = tls.mode.is_none() && boolean(url, SSL)? == Some(true);
    let mut mode = tls.without_negotiation(url.scheme() == "consuls" || is_https(&text) || by_variable)?;
    if mode.is_some() && tls.mode.is_none() && boolean(url, "CONSUL_HTTP_SSL_VERIFY")? == Some(false) {
        mode = Some(Mode::NoVerify);
        url.warn(
            format!("CONSUL_HTTP_SSL_VERIFY is false: {}", Options::NO_VERIFY_WARNING),
            Options::NO_VERIFY_REMEDY,
        );
    }
    // The value is not shown, because it may hold a password.
    let address = Address::native(&text, mode.is_some()).map_err(|_| {
        bad_url(format!(
            "{ADDRESS} must be `HOST:PORT`, `http://HOST:PORT` or `https://HOST:PORT`; Unix sockets, logins and paths are not \
             supported, so name the server in the engine URL: `consul://HOST:8500`"
        ))
    })?;
    Ok((address, mode))
}

/// The namespace for a URL that names neither a host nor a namespace.
pub(crate) fn namespace(url: &EngineUrl) -> Option<String> {
    variable(url, NAMESPACE)
}

/// Refuses to send the environment's token with weaker TLS than the variables beside it demand. Call it only if the URL names no
/// TLS mode. It does not turn TLS on, because the URL's port may be that of plain HTTP.
pub(crate) fn check_demands(url: &EngineUrl, config: &Config) -> Result<()> {
    let (demand, remedy) = match &config.tls {
        None if matches!(boolean(url, SSL), Ok(Some(true))) => (SSL, "write `consuls://` to encrypt"),
        None if variable(url, ADDRESS).is_some_and(|text| is_https(&text)) => {
            (ADDRESS, "write `consuls://` to encrypt")
        }
        Some(_) if ignores_ca_directory(url, config) => (CA_DIRECTORY, "name the CA's file with `ca=FILE`"),
        _ => return Ok(()),
    };
    let mode = if config.tls.is_some() { "verify-full" } else { "disable" };
    Err(bad_url(format!(
        "the token comes from the environment, where {demand} demands stricter TLS than the engine URL has; {remedy}, or add \
         `sslmode={mode}` to send the token anyway, or an empty `token=` to send none"
    )))
}

/// Whether Consul's own tools would trust only the CAs in a directory, while `config` trusts the system's.
fn ignores_ca_directory(url: &EngineUrl, config: &Config) -> bool {
    config.tls.as_ref().is_some_and(|files| files.ca.is_none())
        && config.tls_mode != Mode::NoVerify
        && variable(url, "CONSUL_CACERT").is_none()
        && variable(url, CA_DIRECTORY).is_some()
}

/// Warns about variables that would make Consul's own tools use different locks than `config` does, or use TLS where it
/// does not.
pub(crate) fn warn_of_differences(url: &mut EngineUrl, config: &Config) {
    let ssl = matches!(boolean(url, SSL), Ok(Some(true)));
    if let Some(text) = variable(url, ADDRESS) {
        // The default port depends on TLS. Also try the URL's TLS setting, so that an address that was taken from this
        // variable always matches the variable.
        let is_listed = [ssl || is_https(&text), config.tls.is_some()].into_iter().any(|encrypted| {
            Address::native(&text, encrypted)
                .is_ok_and(|address| config.servers.iter().any(|server| server.is_same(&address)))
        });
        if is_listed && is_https(&text) && config.tls.is_none() {
            url.warn(
                format!("{ADDRESS} uses TLS, but the engine URL does not"),
                "write `consuls://` to encrypt",
            );
        }
        if !is_listed {
            url.warn_of_exclusion(
                format!(
                    "{ADDRESS} names another address and is ignored; the locks are on {}, as the engine URL says",
                    config.servers()
                ),
                "unset it, or correct the URL",
            );
        }
    }
    if ssl && config.tls.is_none() {
        url.warn(
            format!("{SSL} is ignored because the engine URL does not use TLS"),
            "write `consuls://` to encrypt",
        );
    }
    if ignores_ca_directory(url, config) {
        url.warn(
            "CONSUL_CAPATH is not supported, so the system's CAs are trusted instead",
            "name the CA's file with `ca=FILE`",
        );
    }
    if let Some(namespace) = namespace(url)
        && namespace != config.ns.as_deref().unwrap_or("default")
    {
        url.warn_of_exclusion(
            format!("{NAMESPACE} is ignored"),
            format!("to lock in that namespace, write `ns={namespace}` in the engine URL"),
        );
    }
    if variable(url, "CONSUL_PARTITION").is_some_and(|partition| partition != "default") {
        url.warn_of_exclusion("CONSUL_PARTITION is not supported and is ignored; the locks are in the partition of the token or the agent", "unset it");
    }
}

impl Credentials {
    /// Reads the credentials that the URL lacks. Returns `None` if the environment adds nothing. `has_token` is true
    /// even for an empty `token=` in the URL.
    pub(crate) fn read(url: &mut EngineUrl, config: &Config, has_token: bool) -> Option<Self> {
        let mut found = Self::default();
        if !has_token {
            found.token = found.token_file(url).or_else(|| found.take(url, "CONSUL_HTTP_TOKEN"));
        }
        if let Some(files) = &config.tls {
            if files.ca.is_none() {
                found.ca = found.take(url, "CONSUL_CACERT").map(PathBuf::from);
            }
            if files.identity.is_none() {
                found.identity = found.identity(url);
            }
            if config.tls_server_name.is_none() {
                found.server_name = found.take(url, "CONSUL_TLS_SERVER_NAME");
            }
        }
        (!found.names.is_empty()).then_some(found)
    }

    fn take(&mut self, url: &EngineUrl, name: &'static str) -> Option<String> {
        variable(url, name).inspect(|_| self.names.push(name))
    }

    /// Reads the token from the file in `CONSUL_HTTP_TOKEN_FILE`. An unreadable file causes only a warning, because the
    /// server may need no token.
    fn token_file(&mut self, url: &mut EngineUrl) -> Option<String> {
        const NAME: &str = "CONSUL_HTTP_TOKEN_FILE";
        match read_token(url, &variable(url, NAME)?) {
            Ok(token) => {
                self.names.push(NAME);
                Some(token)
            }
            Err(why) => {
                url.warn(
                    format!("{NAME} is ignored because its file cannot be used: {why}"),
                    "unset it if it is not needed",
                );
                None
            }
        }
    }

    fn identity(&mut self, url: &mut EngineUrl) -> Option<(PathBuf, PathBuf)> {
        const NAMES: [&str; 2] = ["CONSUL_CLIENT_CERT", "CONSUL_CLIENT_KEY"];
        match NAMES.map(|name| variable(url, name)) {
            [Some(cert), Some(key)] => {
                self.names.extend(NAMES);
                Some((cert.into(), key.into()))
            }
            [None, None] => None,
            _ => {
                url.warn(
                    "CONSUL_CLIENT_CERT and CONSUL_CLIENT_KEY are ignored because only one is set",
                    "set both",
                );
                None
            }
        }
    }

    /// Fills in what `config` lacks.
    pub(crate) fn complete(&self, mut config: Config) -> Config {
        config.token = config.token.or_else(|| self.token.clone());
        config.tls_server_name = config.tls_server_name.or_else(|| self.server_name.clone());
        if let Some(files) = &mut config.tls {
            files.ca = files.ca.take().or_else(|| self.ca.clone());
            files.identity = files.identity.take().or_else(|| self.identity.clone());
        }
        config
    }

    /// The names of the variables that were used, for messages.
    pub(crate) fn names(&self) -> String {
        self.names.join(", ")
    }
}

/// Reads a token from a file. The error does not show the path, which may be a token that was put in the wrong setting.
pub(crate) fn read_token(url: &EngineUrl, path: &str) -> std::io::Result<String> {
    match url.read_secret_file(path)?.trim() {
        "" => Err(std::io::Error::other("the file is empty; put the token into it")),
        token => Ok(token.to_owned()),
    }
}
