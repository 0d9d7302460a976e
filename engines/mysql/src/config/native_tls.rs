//! Warns where the option files make the `mysql` client stricter about TLS than the URL makes the engine.
//!
//! The settings are not applied, because the files may be meant for another server.

use std::collections::BTreeMap;
use std::path::PathBuf;

use leasehold_core::tls::{Mode, Tls};
use leasehold_core::url::EngineUrl;

use super::option_file::{self, Entry};

/// The groups that the command-line clients of MySQL and MariaDB read.
const GROUPS: &[&str] = &["client", "client-server", "client-mariadb", "mysql", "mariadb-client"];

/// Adds a warning to `url` for each stricter TLS setting in the option files. `mode` and `files` are the URL's own TLS
/// settings. They take precedence over the option files, as the `mysql` client's command-line arguments do.
pub(super) fn warn_if_stricter(url: &mut EngineUrl, mode: Option<Mode>, files: &Tls) {
    let entries = paths(url).into_iter().flat_map(|path| option_file::with_includes(&path, GROUPS));
    let settings: BTreeMap<_, _> = entries.map(setting).collect();
    // Finds the first of the given options that is set and not turned off.
    let find = |keys: &[&str]| {
        let is_on = |entry: &&Entry| !["", "0", "off", "false"].contains(&&*entry.value.to_ascii_lowercase());
        keys.iter().find_map(|key| settings.get(*key).filter(is_on))
    };
    let (ssl_mode, ca) = (find(&["ssl-mode"]), find(&["ssl-ca", "ssl-capath"]));
    let required = match ssl_mode {
        Some(entry) => Mode::parse(&entry.value).is_ok_and(Mode::always_encrypts).then_some(entry),
        None => find(&["ssl-verify-server-cert"]).or(ca).or_else(|| find(&["ssl"])),
    };
    let mut warn = |entry: &Entry, effect: &str| {
        url.warn(format!("`{}` in {} is ignored, {effect}", entry.key, entry.file.display()));
    };
    let ca_option = find(&["ssl-ca"]).map_or("FILE", |entry| &entry.value);
    match (mode, required, ca) {
        (None, Some(entry), _) => warn(
            entry,
            &format!(
                "so the server is not verified and the connection may be in plain text; write \
                 `sslmode=verify-full&ca={ca_option}` in the engine URL, or `sslmode=prefer` to accept that"
            ),
        ),
        (Some(Mode::VerifyCa | Mode::VerifyFull), _, Some(entry)) if files.ca.is_none() => {
            warn(entry, &format!("so every public CA is trusted; write `ca={ca_option}` in the engine URL"))
        }
        _ => {}
    }
    if mode.is_some_and(Mode::always_encrypts) || mode.is_none() && required.is_some() {
        if let Some(entry) = find(&["ssl-crl", "ssl-crlpath"]) {
            warn(
                entry,
                "so a revoked certificate is accepted; to check revocation, connect through a local TLS proxy",
            );
        }
        if let Some(entry) = find(&["tls-version"]).filter(|entry| !entry.value.contains("1.2")) {
            warn(entry, "so TLS 1.2 is allowed; restrict `tls_version` on the server");
        }
    }
}

/// The option files, in the order in which they override each other.
fn paths(url: &EngineUrl) -> Vec<PathBuf> {
    let within = |variable, name| url.variable(variable).map(|directory| PathBuf::from(directory).join(name));
    let server = within("MARIADB_HOME", "my.cnf").or_else(|| within("MYSQL_HOME", "my.cnf"));
    let global = crate::system::global_option_files(url);
    global.into_iter().chain(server).chain(within("HOME", ".my.cnf")).collect()
}

/// An entry under its canonical name. `skip-ssl` is `ssl=0`.
fn setting(mut entry: Entry) -> (String, Entry) {
    let key = entry.key.replace('_', "-");
    let key = key.trim_start_matches("loose-").trim_start_matches("enable-");
    let negated = key.strip_prefix("skip-").or_else(|| key.strip_prefix("disable-"));
    if negated.is_some() {
        entry.value.clear();
    } else if entry.is_flag {
        entry.value = "1".to_owned();
    }
    (negated.unwrap_or(key).to_owned(), entry)
}
