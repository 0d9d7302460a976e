//! The TLS settings of the option files, which the `mysql` client obeys.
//!
//! Those of `~/.my.cnf` [apply](demanded) if the password comes from that file. In other cases the files may be meant for another
//! server, so their settings only cause [warnings](warn_if_stricter).

use std::collections::BTreeMap;
use std::path::PathBuf;

use leasehold_core::Result;
use leasehold_core::tls::{Mode, Tls};
use leasehold_core::url::EngineUrl;

use super::option_file::{self, Entry};
use super::refuse;

/// The groups that the command-line clients of MySQL and MariaDB read.
const GROUPS: &[&str] = &["client", "client-server", "client-mariadb", "mysql", "mariadb-client"];

/// The modes that always encrypt, from the weakest to the strictest.
const MODES: [Mode; 3] = [Mode::NoVerify, Mode::VerifyCa, Mode::VerifyFull];

const CAS: &[&str] = &["ssl-ca", "ssl-capath"];
const REVOCATION_LISTS: &[&str] = &["ssl-crl", "ssl-crlpath"];
const FINGERPRINTS: &[&str] = &["ssl-fp", "ssl-fplist"];

/// The last entry of each option, by its canonical name.
struct Settings(BTreeMap<String, Entry>);

impl Settings {
    fn read(files: impl IntoIterator<Item = PathBuf>, groups: &[&str]) -> Self {
        let mut all = BTreeMap::new();
        for (key, entry) in
            files.into_iter().flat_map(|file| option_file::with_includes(&file, groups)).map(setting)
        {
            // `skip-ssl` cancels the options before it that would turn TLS on.
            if key == "ssl" && !is_on(&entry) {
                all.retain(|key: &String, _| !key.starts_with("ssl-") || key == "ssl-mode");
            }
            all.insert(key, entry);
        }
        Self(all)
    }

    /// The first of these options that is set and not turned off.
    fn find(&self, keys: &[&str]) -> Option<&Entry> {
        keys.iter().find_map(|key| self.0.get(*key).filter(|entry| is_on(entry)))
    }

    /// The mode that the stricter of MySQL's and MariaDB's clients would enforce, if any, and the option that demands it.
    fn mode(&self) -> Option<(Mode, &Entry)> {
        let by = |keys, mode| self.find(keys).map(|entry| (mode, entry));
        let verified =
            by(&["ssl-verify-server-cert"], Mode::VerifyFull).or(by(FINGERPRINTS, Mode::VerifyFull));
        verified.or_else(|| match self.find(&["ssl-mode"]) {
            None => by(CAS, Mode::VerifyCa).or(by(&["ssl"], Mode::NoVerify)),
            Some(entry) if entry.value.eq_ignore_ascii_case("required") => Some((Mode::NoVerify, entry)),
            // A misspelt mode must not turn TLS off.
            Some(entry) => Some((Mode::parse(&entry.value).unwrap_or(Mode::VerifyFull), entry))
                .filter(|(mode, _)| mode.always_encrypts()),
        })
    }

    fn forbids_tls_1_2(&self) -> Option<&Entry> {
        self.find(&["tls-version"]).filter(|entry| !entry.value.contains("1.2"))
    }
}

/// The mode for a password from `~/.my.cnf`: the URL's own `mode`, or else the one that the file demands. It also adds the
/// certificates of the option files to `files`, unless the URL names its own. `names_ca` says whether the URL names a CA, which
/// may be the system's.
///
/// # Errors
/// If the file demands something that the engine cannot enforce, and the URL does not override that.
pub(super) fn demanded(
    url: &EngineUrl,
    mode: Option<Mode>,
    names_ca: bool,
    files: &mut Tls,
) -> Result<Option<Mode>> {
    // A group for one program can add to the demands of `[client]`, which has the password, but cannot lift them.
    let views = [&GROUPS[..1], GROUPS].map(|groups| Settings::read(option_file::own(url), groups));
    let demands = views.iter().filter_map(|own| Some((own, own.mode()?.0)));
    let Some((own, demand)) = demands.max_by_key(|(_, mode)| MODES.iter().position(|known| known == mode))
    else {
        return Ok(mode);
    };
    let verifies = matches!(mode.unwrap_or(demand), Mode::VerifyCa | Mode::VerifyFull);
    let cannot_enforce = |entry: &Entry, remedy: &str| {
        Err(refuse(format!(
            "the password comes from ~/.my.cnf, and `{}` in {} cannot be enforced; {remedy}",
            entry.key,
            entry.file.display()
        )))
    };
    if mode.is_none() {
        let restriction = own.find(FINGERPRINTS).or(own.find(&["ssl-cipher", "tls-ciphersuites"]));
        let revocation = own.find(REVOCATION_LISTS).filter(|_| verifies);
        if let Some(entry) = restriction.or(revocation).or(own.forbids_tls_1_2()) {
            return cannot_enforce(
                entry,
                "to connect without it, write `sslmode=verify-full` in the engine URL",
            );
        }
    }
    // As in the `mysql` client, the certificates may be named in one of the machine's files.
    let all = Settings::read(paths(url), GROUPS);
    let find = |keys| own.find(keys).or(all.find(keys));
    if verifies && !names_ca {
        match (find(&CAS[..1]), find(&CAS[1..])) {
            (Some(ca), _) => files.ca = Some(ca.value.clone().into()),
            (None, Some(directory)) if mode.is_none() => {
                return cannot_enforce(directory, "name the CA's file with `ca=FILE` in the engine URL");
            }
            _ => {}
        }
    }
    if mode.is_none() && files.identity.is_none() {
        let identity = find(&["ssl-cert"]).zip(find(&["ssl-key"]));
        files.identity = identity.map(|(cert, key)| (cert.value.clone().into(), key.value.clone().into()));
    }
    Ok(mode.or(Some(demand)))
}

/// Adds a warning to `url` for each stricter TLS setting in the option files. `mode` and `files` are the settings in effect.
pub(super) fn warn_if_stricter(url: &mut EngineUrl, mode: Option<Mode>, files: &Tls) {
    let settings = Settings::read(paths(url), GROUPS);
    let mut warn = |entry: &Entry, effect: &str, remedy: &str| {
        url.warn(format!("`{}` in {} is ignored, {effect}", entry.key, entry.file.display()), remedy);
    };
    let ca_option = settings.find(&["ssl-ca"]).map_or("FILE", |entry| &entry.value);
    match (mode, settings.mode(), settings.find(CAS)) {
        (None, Some((_, entry)), _) => warn(
            entry,
            "so the server is not verified and the connection may be in plain text",
            &format!(
                "write `sslmode=verify-full&ca={ca_option}` in the engine URL, or `sslmode=prefer` to accept that"
            ),
        ),
        (Some(Mode::VerifyCa | Mode::VerifyFull), _, Some(entry)) if files.ca.is_none() => {
            warn(entry, "so every public CA is trusted", &format!("write `ca={ca_option}` in the engine URL"))
        }
        _ => {}
    }
    if mode.map_or(settings.mode().is_some(), Mode::always_encrypts) {
        if let Some(entry) = settings.find(REVOCATION_LISTS) {
            warn(
                entry,
                "so a revoked certificate is accepted",
                "to check revocation, connect through a local TLS proxy",
            );
        }
        if let Some(entry) = settings.forbids_tls_1_2() {
            warn(entry, "so TLS 1.2 is allowed", "restrict `tls_version` on the server");
        }
    }
}

fn is_on(entry: &Entry) -> bool {
    !["", "0", "off", "false"].contains(&&*entry.value.to_ascii_lowercase())
}

/// The option files, in the order in which they override each other.
fn paths(url: &EngineUrl) -> Vec<PathBuf> {
    let within = |variable, name| url.variable(variable).map(|directory| PathBuf::from(directory).join(name));
    let server = within("MARIADB_HOME", "my.cnf").or_else(|| within("MYSQL_HOME", "my.cnf"));
    let global = crate::system::global_option_files(url);
    global.into_iter().chain(server).chain(option_file::own(url)).collect()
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
