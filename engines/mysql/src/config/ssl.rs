//! The TLS options that only MySQL's clients have, on top of those of all engines.

use leasehold_core::Result;
use leasehold_core::tls::{Mode, Options, Tls};
use leasehold_core::url::EngineUrl;

use super::option_file::Entry;
use super::{Config, enclosed, native_tls, refuse};

/// Removes the TLS options from the URL, and sets the TLS of `config`. `option_file` has the options of `~/.my.cnf` if
/// the password comes from there or from `MYSQL_PWD`, and is otherwise empty.
pub(super) fn take(url: &mut EngineUrl, config: &mut Config, option_file: &[Entry]) -> Result<()> {
    let is_socket = config.socket.is_some();
    let names_ca = Tls::take(&mut url.clone()).is_ok_and(|named| named.ca.is_some());
    // In Prisma's URLs, `sslcert` names the CA. It is read that way if no key is given, because a client certificate would
    // come with one.
    let prisma_ca =
        if Tls::take(&mut url.clone()).is_err() { url.take_all(&["sslcert"]).pop() } else { None };
    let Options { mut mode, mut files, .. } = Options::take(url)?;
    if let Some((_, ca)) = prisma_ca
        && *mode.get_or_insert(Mode::VerifyFull) != Mode::Disable
        && files.ca.replace(ca.into()).is_some()
    {
        return Err(refuse("`sslcert` needs `sslkey`, unless it names the CA in place of `ca`"));
    }
    let identity = files.identity.iter_mut().flat_map(|(cert, key)| [cert, key]);
    for file in files.ca.iter_mut().chain(identity) {
        if let Some(path) = file.to_str().and_then(|text| enclosed(text, "(")) {
            *file = path.into();
        }
    }
    let mut verifies = flag(url, &["ssl_verify_cert"])?;
    let mut verifies_name = flag(url, &["ssl_verify_identity", "ssl_check_hostname"])?;
    if flag(url, &["trustServerCertificate"])? == Some(true) {
        verifies = Some(false);
    }
    if flag(url, &["disableSslHostnameVerification"])? == Some(true) {
        verifies_name = Some(false);
    }
    let is_required =
        [flag(url, &["requireSSL", "require_ssl"])?, verifies, verifies_name].contains(&Some(true));
    let is_disabled = flag(url, &["ssl_disabled"])? == Some(true);
    let is_strict = |mode| matches!(mode, Mode::VerifyCa | Mode::VerifyFull);
    let implied = if is_required { Some(Mode::VerifyFull) } else { is_disabled.then_some(Mode::Disable) };
    mode = mode.or(implied);
    if !is_socket {
        let by_url = (mode, files.clone());
        mode = native_tls::demanded(url, option_file, mode, names_ca || files.ca.is_some(), &mut files)?;
        config.demanded_tls = (by_url != (mode, files.clone())).then(|| format!("{mode:?} {files:?}"));
    }
    mode = match mode {
        Some(mode)
            if is_disabled && mode != Mode::Disable
                || is_required && !mode.always_encrypts()
                || !is_strict(mode) && [verifies, verifies_name].contains(&Some(true)) =>
        {
            return Err(refuse("the TLS options contradict each other; keep only `sslmode`"));
        }
        Some(_) if verifies_name == Some(true) => Some(Mode::VerifyFull),
        Some(mode) if is_strict(mode) && verifies == Some(false) => {
            url.warn(Options::NO_VERIFY_WARNING, Options::NO_VERIFY_REMEDY);
            Some(Mode::NoVerify)
        }
        Some(Mode::VerifyFull) if verifies_name == Some(false) => Some(Mode::VerifyCa),
        mode => mode,
    };
    let versions =
        ["tls-version", "tls-versions", "tlsVersions", "enabledTLSProtocols", "enabledSslProtocolSuites"];
    if let Some((name, _)) = url.take_all(&versions).iter().find(|(_, list)| !list.contains("1.2")) {
        return Err(refuse(format!(
            "`{name}` cannot be enforced, because TLS 1.2 and 1.3 are always allowed; remove it"
        )));
    }
    if !is_socket {
        native_tls::warn_if_stricter(url, mode, &files);
    }
    (config.sslmode, config.tls) = match mode {
        _ if files != Tls::default() => (mode.or(Some(Mode::Prefer)), Some(files)),
        Some(mode) if mode.always_encrypts() => (Some(mode), Some(files)),
        mode => (mode, None),
    };
    Ok(())
}

/// Removes a boolean option, which has several names, from the URL and returns its value.
fn flag(url: &mut EngineUrl, names: &[&str]) -> Result<Option<bool>> {
    let Some((name, value)) = url.take_all(names).pop() else { return Ok(None) };
    match value.to_ascii_lowercase().as_str() {
        "true" | "1" | "yes" | "on" => Ok(Some(true)),
        "false" | "0" | "no" | "off" => Ok(Some(false)),
        _ => Err(refuse(format!("`{name}` must be `true` or `false`"))),
    }
}
