//! Combines the TLS options of the URL with those of the service file, the environment and `~/.postgresql`.

use std::path::PathBuf;

use leasehold_core::Result;
use leasehold_core::tls::{Mode, Options, Tls, client_config};
use leasehold_core::url::EngineUrl;
use tokio_postgres::config::SslMode;

use super::parameters::Parameters;
use crate::error::bad_url;
use crate::system::home_file;

/// The TLS settings that [`Config::tls`](super::Config::tls) cannot express.
#[derive(Clone)]
pub(crate) struct TlsSettings {
    pub(super) mode: Mode,
    /// The certificate files for a mode that does not require verification. In the other modes they are in `Config::tls`.
    pub(super) files: Tls,
    /// The files in `~/.postgresql`. They may be meant for another server, so the client certificate is used only in a
    /// second attempt, and the CA is trusted in addition to the system's.
    pub(crate) default_files: Tls,
    pub(crate) sni: bool,
}

impl TlsSettings {
    pub(super) fn of_driver(server: &tokio_postgres::Config) -> Self {
        let mode = match server.get_ssl_mode() {
            SslMode::Disable => Mode::Disable,
            SslMode::Prefer => Mode::Prefer,
            _ => Mode::NoVerify,
        };
        Self { mode, files: Tls::default(), default_files: Tls::default(), sni: true }
    }
}

/// What the URL itself says about TLS.
pub(super) struct UrlTls {
    pub(super) mode: Option<Mode>,
    ca: Option<PathBuf>,
    /// Whether the URL names a CA. That includes `sslrootcert=system`, for which `ca` is `None`.
    names_ca: bool,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    /// Whether `cert` was spelled `sslcert`, which is Prisma's name for the CA.
    cert_may_be_ca: bool,
}

impl UrlTls {
    pub(super) fn take(url: &mut EngineUrl) -> Result<Self> {
        let written = |names: &[&str]| url.clone().take_all(names).pop().map(|(_, value)| value);
        let names_ca = written(&["ca", "sslrootcert", "ssl-root-cert"]).is_some();
        let cert_may_be_ca = written(&["sslcert"]).is_some();
        let demands_verify = written(&["sslmode"]).is_some_and(|mode| mode.starts_with("verify"));
        // JDBC and Prisma have their own options that turn verification off, which they combine with `sslmode=require`.
        let factory = url.take_all(&["sslfactory"]).pop().map(|(_, class)| class).unwrap_or_default();
        let mut unverified = factory.ends_with(".NonValidatingFactory");
        if !unverified && !["", "DefaultJavaSSLFactory", "LibPQFactory"].contains(&class_name(&factory)) {
            return Err(bad_url(
                "cannot honour `sslfactory`: it names a Java class; use `sslmode` and `sslrootcert`",
            ));
        }
        if !demands_verify && url.clone().take("sslaccept").as_deref() == Some("accept_invalid_certs") {
            url.ignore(&["sslaccept"]);
            unverified = true;
        }
        // Take the certificate and the key separately, because the URL may name one of them and the environment the other.
        let [cert, key] = [["cert", "sslcert"], ["key", "sslkey"]]
            .map(|names| url.take_all(&names).pop().map(|(_, file)| file).filter(|file| !file.is_empty()));
        let Options { mut mode, files, .. } = Options::take(url)?;
        if unverified && !demands_verify && mode == Some(Mode::VerifyFull) {
            mode = Some(Mode::NoVerify);
            url.warn(Options::NO_VERIFY_WARNING, Options::NO_VERIFY_REMEDY);
        }
        let (other_cert, other_key) = files.identity.unzip();
        Ok(Self {
            mode,
            names_ca: names_ca || files.ca.is_some(),
            ca: files.ca,
            cert: cert.map(PathBuf::from).or(other_cert),
            key: key.map(PathBuf::from).or(other_key),
            cert_may_be_ca,
        })
    }

    /// Adds the other sources. Returns the values of the fields `tls` and `tls_settings` of `Config`.
    pub(super) fn complete(
        mut self,
        parameters: &Parameters,
        url: &mut EngineUrl,
    ) -> Result<(Option<Tls>, TlsSettings)> {
        let directory = home_file(url, ".postgresql");
        let default = |name| directory.as_ref().map(|path| path.join(name)).filter(|file| file.is_file());
        let (default_ca, default_cert, default_key) =
            (default("root.crt"), default("postgresql.crt"), default("postgresql.key"));
        let shared_ca = parameters.get("sslrootcert").filter(|_| !self.names_ca);
        let system = self.names_ca && self.ca.is_none() || shared_ca == Some("system");
        // As in libpq, a client certificate that does not exist is not an error, unless the URL names it.
        let shared = |name| parameters.get(name).map(PathBuf::from).filter(|file| file.is_file());
        let names_identity = self.cert.is_some() || self.key.is_some();
        let cert = self.cert.clone().or_else(|| shared("sslcert"));
        let key = self.key.clone().or_else(|| shared("sslkey"));
        let mut identity = match (cert, key) {
            (None, None) => None,
            (cert, key) => cert.or(default_cert.clone()).zip(key.or(default_key.clone())),
        };
        if names_identity && identity.is_none() {
            if !self.cert_may_be_ca || self.names_ca {
                return Err(bad_url(
                    "`sslcert` and `sslkey` go together: the client's certificate and its key, in PEM; the server's CA is \
                     `sslrootcert`",
                ));
            }
            self.ca = self.cert.take();
            self.mode.get_or_insert(Mode::VerifyFull);
        }
        let mut default_identity = default_cert.zip(default_key);
        match parameters.get("sslcertmode") {
            None | Some("allow") => {}
            Some("disable") => (identity, default_identity) = (None, None),
            Some(_) => return Err(parameters.invalid("sslcertmode", "`allow` or `disable`")),
        }
        let names_files = self.ca.is_some() || names_identity;
        let ca = self.ca.or(shared_ca.filter(|_| !system).map(PathBuf::from));
        let mode = match self.mode {
            Some(mode) => mode,
            None => shared_mode(parameters, url, system, ca.is_some() || default_ca.is_some())?,
        };
        if parameters.get("sslnegotiation") == Some("direct") && !mode.always_encrypts() {
            let label = parameters.label("sslnegotiation");
            return Err(bad_url(format!("{label} is `direct`, which needs TLS; add `sslmode=require`")));
        }
        let mut files = Tls { ca, identity };
        // A URL that can do without TLS must not fail on files that are meant for other programs.
        if matches!(mode, Mode::Allow | Mode::Prefer)
            && !names_files
            && files != Tls::default()
            && let Err(error) = client_config(mode, &files)
        {
            url.warn(
                format!("the certificate files of the environment or the service are ignored: {error}"),
                "remove them if they are not needed",
            );
            files = Tls::default();
        }
        let sni = match parameters.get("sslsni") {
            None | Some("1") => true,
            Some("0") => false,
            Some(_) => return Err(parameters.invalid("sslsni", "`0` or `1`")),
        };
        let verifies = matches!(mode, Mode::VerifyCa | Mode::VerifyFull);
        let uses_ca = !matches!(mode, Mode::Disable | Mode::NoVerify);
        if uses_ca && default("root.crl").is_some() {
            url.warn(
                "`~/.postgresql/root.crl` is ignored, so a revoked certificate is accepted",
                "to check revocation, connect through a local TLS proxy",
            );
        }
        let default_files = Tls { ca: default_ca.filter(|_| uses_ca && !system), identity: default_identity };
        let required = verifies.then(|| std::mem::take(&mut files));
        Ok((required, TlsSettings { mode, files, default_files, sni }))
    }
}

fn class_name(class: &str) -> &str {
    class.rsplit('.').next().unwrap_or(class)
}

/// The TLS mode for a URL that sets none. The service file and the environment are shared with libpq, so `require` there has
/// libpq's meaning: the certificate is verified only if there is a CA file.
fn shared_mode(parameters: &Parameters, url: &mut EngineUrl, system: bool, has_ca: bool) -> Result<Mode> {
    let expected = "`disable`, `allow`, `prefer`, `require`, `verify-ca` or `verify-full`";
    let mode = match parameters.get("sslmode") {
        None | Some("require") if system => Mode::VerifyFull,
        None => Mode::Prefer,
        Some("require") if has_ca => Mode::VerifyCa,
        Some("require") => Mode::NoVerify,
        Some(other) => Mode::parse(other).map_err(|_| parameters.invalid("sslmode", expected))?,
    };
    if mode == Mode::NoVerify {
        url.warn(
            format!("by {}, {}", parameters.label("sslmode"), Options::NO_VERIFY_WARNING),
            Options::NO_VERIFY_REMEDY,
        );
    }
    Ok(mode)
}
