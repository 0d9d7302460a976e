//! The TLS options of an engine URL: `sslmode`, `ca`, `cert` and `key`, and their spellings in other clients.

use std::path::PathBuf;

use super::Tls;
use crate::error::{Error, ErrorKind, Result};
use crate::url::{EngineUrl, suggestion};

const CA: &[&str] = &[
    "ca",
    "sslrootcert",
    "ssl-root-cert",
    "ssl-ca",
    "ssl_ca",
    "sslca",
    "cacert",
    "ssl_ca_certs",
    "serverSslCert",
    "tls_ca_file",
];
const CERT: &[&str] = &["cert", "sslcert", "ssl-cert", "ssl_cert", "ssl_certfile", "tls_cert_file"];
const KEY: &[&str] = &["key", "sslkey", "ssl-key", "ssl_key", "ssl_keyfile", "tls_key_file"];
/// Options whose value is a mode.
const MODE: &[&str] = &["ssl-mode", "ssl_mode"];
/// Options that turn TLS on or off.
const SWITCH: &[&str] = &["ssl", "tls", "useSSL"];
/// Options that turn verification on or off.
const VERIFY: &[&str] = &["ssl_cert_reqs", "sslaccept", "verifyServerCertificate", "rejectUnauthorized"];

/// Whether to encrypt, and what to verify: the values of `sslmode`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Mode {
    /// Never encrypt.
    Disable,
    /// Encrypt only if the server demands it. The certificate is verified only against a named CA.
    Allow,
    /// Encrypt if the server offers it. The certificate is verified only against a named CA.
    Prefer,
    /// Always encrypt, and accept any certificate.
    NoVerify,
    /// Always encrypt, and verify the certificate. The host name is skipped only if a CA is named.
    VerifyCa,
    /// Always encrypt, and verify the certificate and the host name. `require` means this too.
    VerifyFull,
}

impl Mode {
    /// Parses a value of `sslmode`, as libpq, MySQL or MariaDB spell it.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] for an unknown value.
    pub fn parse(value: &str) -> Result<Self> {
        Ok(match value.to_ascii_lowercase().replace('_', "-").as_str() {
            "disable" | "disabled" => Self::Disable,
            "allow" => Self::Allow,
            "prefer" | "preferred" => Self::Prefer,
            "no-verify" | "skip-verify" | "trust" => Self::NoVerify,
            "verify-ca" => Self::VerifyCa,
            "require" | "required" | "verify-full" | "verify-identity" => Self::VerifyFull,
            other => {
                let known =
                    ["disable", "allow", "prefer", "no-verify", "require", "verify-ca", "verify-full"];
                return Err(refuse(format!("unknown TLS mode `{value}`; {}", suggestion(other, known, ""))));
            }
        })
    }

    /// Whether a connection in this mode is never in plain text.
    pub fn always_encrypts(self) -> bool {
        matches!(self, Self::NoVerify | Self::VerifyCa | Self::VerifyFull)
    }
}

/// What an engine URL says about TLS.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// `None` if the URL leaves it to the engine. Naming a CA, or `ssl=true`, means [`Mode::VerifyFull`].
    pub mode: Option<Mode>,
    /// The files. There are none with [`Mode::Disable`].
    pub files: Tls,
}

impl Options {
    /// The warning for [`Mode::NoVerify`], which [`take`](Self::take) adds to the URL.
    pub const NO_VERIFY_WARNING: &'static str =
        "the server's certificate is not verified, so another host can pose as the server";
    /// Its remedy.
    pub const NO_VERIFY_REMEDY: &'static str = "use `sslmode=verify-full`, with `ca=FILE` for a private CA";

    /// Takes the TLS options out of a URL.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] for an unknown value, options that contradict each other, or `cert` without `key`.
    pub fn take(url: &mut EngineUrl) -> Result<Self> {
        let mut files = Tls::take(url)?;
        // `sslrootcert=system` is libpq's way to select the system's CAs.
        let system = files.ca.take_if(|ca| ca.as_os_str() == "system").is_some();
        let mode = take_mode(url)?.or((system || files.ca.is_some()).then_some(Mode::VerifyFull));
        match mode {
            Some(Mode::Disable) => files = Tls::default(),
            Some(Mode::NoVerify) => url.warn(Self::NO_VERIFY_WARNING, Self::NO_VERIFY_REMEDY),
            Some(Mode::Allow | Mode::Prefer) if system => {
                return Err(refuse("`sslrootcert=system` needs `sslmode=verify-full`"));
            }
            _ => {}
        }
        Ok(Self { mode, files })
    }

    /// The mode for a protocol that cannot negotiate TLS, or `None` for plain text. `by_scheme` says whether the URL's scheme
    /// asks for TLS, as `rediss` does.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] for a mode that negotiates, or one that contradicts the scheme.
    pub fn without_negotiation(&self, by_scheme: bool) -> Result<Option<Mode>> {
        match self.mode {
            Some(Mode::Allow | Mode::Prefer) => Err(refuse(
                "this server cannot negotiate TLS; write `sslmode=verify-full` or `sslmode=disable`",
            )),
            Some(Mode::Disable) if by_scheme => {
                Err(refuse("the scheme turns TLS on and an option turns it off; remove one of them"))
            }
            Some(Mode::Disable) => Ok(None),
            Some(mode) => Ok(Some(mode)),
            None => Ok((by_scheme || self.files.identity.is_some()).then_some(Mode::VerifyFull)),
        }
    }
}

/// Combines every option that sets the mode.
fn take_mode(url: &mut EngineUrl) -> Result<Option<Mode>> {
    let mut modes: Vec<Mode> =
        url.take("sslmode").iter().map(|value| Mode::parse(value)).collect::<Result<_>>()?;
    for (_, value) in url.take_all(MODE) {
        modes.push(Mode::parse(&value)?);
    }
    let (mut on, mut verify) = (false, None);
    for (option, value) in url.take_all(SWITCH) {
        // Node's drivers take a JSON object.
        match value.to_ascii_lowercase().replace([' ', '"'], "").as_str() {
            "true" | "1" | "on" | "yes" | "{}" => on = true,
            "false" | "0" | "off" | "no" => modes.push(Mode::Disable),
            "{rejectunauthorized:true}" => (on, verify) = (true, Some(true)),
            "{rejectunauthorized:false}" => (on, verify) = (true, Some(false)),
            _ => modes.push(Mode::parse(&value).map_err(|_| unknown_value(&option))?),
        }
    }
    for (option, value) in url.take_all(VERIFY) {
        verify = Some(match value.to_ascii_lowercase().trim_start_matches("cert_") {
            "true" | "required" | "optional" | "strict" => true,
            "false" | "none" | "accept_invalid_certs" => false,
            _ => return Err(unknown_value(&option)),
        });
    }
    modes.dedup();
    match (&modes[..], verify) {
        ([], None) => Ok(on.then_some(Mode::VerifyFull)),
        ([], Some(true)) => Ok(Some(Mode::VerifyFull)),
        ([], Some(false)) => Ok(Some(Mode::NoVerify)),
        ([Mode::Disable], None | Some(false)) if !on => Ok(Some(Mode::Disable)),
        (&[mode @ (Mode::Allow | Mode::Prefer)], None | Some(false)) if !on => Ok(Some(mode)),
        ([Mode::NoVerify], None | Some(false)) => Ok(Some(Mode::NoVerify)),
        (&[mode @ (Mode::VerifyCa | Mode::VerifyFull)], None | Some(true)) => Ok(Some(mode)),
        _ => Err(refuse("the TLS options contradict each other; keep only `sslmode`")),
    }
}

fn unknown_value(option: &str) -> Error {
    refuse(format!(
        "`{option}` has an unknown value; write `sslmode=verify-full`, `sslmode=no-verify` or `sslmode=disable`"
    ))
}

impl Tls {
    /// Takes the options `ca`, `cert` and `key` out of a URL, in any of their spellings.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] for a certificate without its key, or a key without its certificate.
    pub fn take(url: &mut EngineUrl) -> Result<Self> {
        let [ca, cert, key] = [CA, CERT, KEY].map(|names| url.take_any(names).map(PathBuf::from));
        if cert.is_some() != key.is_some() {
            return Err(refuse(
                "`cert` and `key` go together: the client's certificate and its key, in PEM; the server's CA is `ca`",
            ));
        }
        Ok(Self { ca, identity: cert.zip(key) })
    }
}

fn refuse(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, "engine URL", message)
}
