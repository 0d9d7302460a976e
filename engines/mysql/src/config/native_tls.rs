//! The TLS settings of the option files, which the `mysql` client obeys.
//!
//! Those of `~/.my.cnf` [apply](demanded) if the password comes from that file or from `MYSQL_PWD`. In other cases the files may be
//! meant for another server, so their settings only cause [warnings](warn_if_stricter).

use std::path::PathBuf;

use leasehold_core::Result;
use leasehold_core::tls::{Mode, Tls};
use leasehold_core::url::EngineUrl;

use super::option_file::{self, Entry};
use super::refuse;

/// The modes that always encrypt, from the weakest to the strictest.
const MODES: [Mode; 3] = [Mode::NoVerify, Mode::VerifyCa, Mode::VerifyFull];

const CAS: &[&str] = &["ssl-ca", "ssl-capath"];
const IDENTITY: &[&str] = &["ssl-cert", "ssl-key"];
const REVOCATION_LISTS: &[&str] = &["ssl-crl", "ssl-crlpath"];
const FINGERPRINTS: &[&str] = &["ssl-fp", "ssl-fplist"];

/// Options in the order in which they override each other, each with its canonical name and whether it is turned on.
struct Settings<'a>(Vec<(String, bool, &'a Entry)>);

impl<'a> Settings<'a> {
    fn of(entries: impl IntoIterator<Item = &'a Entry>) -> Self {
        Self(entries.into_iter().map(setting).collect())
    }

    /// The first of these options that is set and not turned off.
    fn find(&self, keys: &[&str]) -> Option<&'a Entry> {
        keys.iter().find_map(|wanted| {
            // `skip-ssl` cancels the options before it that would turn TLS on.
            let can_be_skipped = wanted.starts_with("ssl-") && *wanted != "ssl-mode";
            let decides = |key: &str, is_on: bool| key == *wanted || can_be_skipped && key == "ssl" && !is_on;
            let (_, is_on, entry) = self.0.iter().rfind(|(key, is_on, _)| decides(key, *is_on))?;
            is_on.then_some(*entry)
        })
    }

    /// The mode that the stricter of MySQL's and MariaDB's clients would enforce, if any, and the option that demands it.
    fn mode(&self) -> Option<(Mode, &Entry)> {
        let by = |keys, mode| self.find(keys).map(|entry| (mode, entry));
        let verified =
            by(&["ssl-verify-server-cert"], Mode::VerifyFull).or(by(FINGERPRINTS, Mode::VerifyFull));
        verified.or_else(|| match self.find(&["ssl-mode"]) {
            None => by(CAS, Mode::VerifyCa).or(by(&["ssl"], Mode::NoVerify)).or(by(IDENTITY, Mode::NoVerify)),
            Some(entry) if entry.text().eq_ignore_ascii_case("required") => Some((Mode::NoVerify, entry)),
            // A misspelt mode must not turn TLS off.
            Some(entry) => Some((Mode::parse(entry.text()).unwrap_or(Mode::VerifyFull), entry))
                .filter(|(mode, _)| mode.always_encrypts()),
        })
    }

    fn forbids_tls_1_2(&self) -> Option<&Entry> {
        self.find(&["tls-version"]).filter(|entry| !entry.text().contains("1.2"))
    }
}

/// The mode for the password in `entries`, the options of `~/.my.cnf`: the URL's own `mode`, or else the one that they demand. It
/// also adds the certificates of the option files to `files`, unless the URL names its own. `names_ca` says whether the URL names a
/// CA, which may be the system's.
///
/// # Errors
/// If the file demands something that the engine cannot enforce, and the URL does not override that.
pub(super) fn demanded(
    url: &mut EngineUrl,
    entries: &[Entry],
    mode: Option<Mode>,
    names_ca: bool,
    files: &mut Tls,
) -> Result<Option<Mode>> {
    // A group for one program can add to the demands of `[client]`, which has the password, but cannot lift them.
    let views = [Settings::of(entries.iter().filter(|entry| entry.is_for_all)), Settings::of(entries)];
    if let Some(entry) = views[1].find(IDENTITY)
        && mode.is_some_and(|mode| mode != Mode::Disable)
        && files.identity.is_none()
    {
        url.warn(
            format!(
                "`{}` in {} is ignored, because the engine URL names a TLS mode",
                entry.key,
                entry.file.display()
            ),
            "write `cert=FILE&key=FILE` there too, or remove the mode",
        );
    }
    let takes_identity = mode.is_none() && files.identity.is_none();
    let demands = views.iter().filter_map(|own| Some((own, own.mode()?.0)));
    let Some((own, demand)) = demands.max_by_key(|(_, mode)| MODES.iter().position(|known| known == mode))
    else {
        let is_disabled = |entry: &Entry| entry.text().eq_ignore_ascii_case("disabled");
        if takes_identity && !views[1].find(&["ssl-mode"]).is_some_and(is_disabled) {
            files.identity = identity(|keys| views[1].find(keys))?;
        }
        return Ok(mode);
    };
    let verifies = matches!(mode.unwrap_or(demand), Mode::VerifyCa | Mode::VerifyFull);
    let cannot_enforce = |entry: &Entry, remedy: &str| {
        Err(refuse(format!(
            "the password comes from ~/.my.cnf or MYSQL_PWD, and `{}` in {} cannot be enforced; {remedy}",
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
    let needs_files = mode.is_none() || verifies && !names_ca;
    let machine = if needs_files { option_file::of_machine(url)? } else { Vec::new() };
    let all = Settings::of(machine.iter().chain(entries));
    let find = |keys: &[&str]| own.find(keys).or(all.find(keys));
    if verifies && !names_ca {
        match (find(&CAS[..1]), find(&CAS[1..])) {
            (Some(ca), _) => files.ca = Some(ca.valid_text()?.into()),
            (None, Some(directory)) if mode.is_none() => {
                return cannot_enforce(directory, "name the CA's file with `ca=FILE` in the engine URL");
            }
            _ => {}
        }
    }
    if takes_identity {
        files.identity = identity(find)?;
    }
    Ok(mode.or(Some(demand)))
}

/// The client's certificate and its key. If only one file is named, it has both.
fn identity<'a>(find: impl Fn(&[&str]) -> Option<&'a Entry>) -> Result<Option<(PathBuf, PathBuf)>> {
    let Some((cert, key)) = find(IDENTITY).zip(find(&["ssl-key", "ssl-cert"])) else { return Ok(None) };
    Ok(Some((cert.valid_text()?.into(), key.valid_text()?.into())))
}

/// Adds a warning to `url` for each stricter TLS setting in the option files. `mode` and `files` are the settings in effect.
pub(super) fn warn_if_stricter(url: &mut EngineUrl, mode: Option<Mode>, files: &Tls) {
    // The files may be meant for another server, so one that cannot be read must not stop this client.
    let read = [option_file::of_machine(url), option_file::of_user(url)];
    let settings = Settings::of(read.iter().flatten().flatten());
    let mut warn = |entry: &Entry, effect: &str, remedy: &str| {
        url.warn(format!("`{}` in {} is ignored, {effect}", entry.key, entry.file.display()), remedy);
    };
    let ca_option = settings.find(&["ssl-ca"]).and_then(|entry| entry.valid_text().ok()).unwrap_or("FILE");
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

/// An entry with its canonical name, and whether it is turned on. `skip-ssl` is `ssl=0`.
fn setting(entry: &Entry) -> (String, bool, &Entry) {
    let key = entry.key.replace('_', "-");
    let key = key.trim_start_matches("loose-").trim_start_matches("enable-");
    let negated = key.strip_prefix("skip-").or_else(|| key.strip_prefix("disable-"));
    let is_off = |value: &String| ["", "0", "off", "false"].iter().any(|off| value.eq_ignore_ascii_case(off));
    (negated.unwrap_or(key).to_owned(), negated.is_none() && !entry.value.as_ref().is_some_and(is_off), entry)
}
