//! The `[engines.NAME]` tables.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use leasehold_core::EngineInfo;
use leasehold_core::credentials::Credentials;
use leasehold_core::url::{decode, has_comment, split_scheme};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode, utf8_percent_encode};

use super::context::Context;
use super::field::Field;
use super::secret::{self, Secret};
use crate::config::EngineUrl;

pub(super) const ENGINES_MAX: usize = 256;

const KEYS: [&str; 5] = ["url", "url_env", "url_file", "password_env", "password_file"];
const PASSWORD: &str = "${password}";
const ENCODED_IN_PATH: &AsciiSet = &CONTROLS.add(b'%').add(b'?').add(b';');

/// The engines of a file.
#[derive(Default)]
pub(super) struct Engines {
    /// All names, including those of invalid engines. `None` if the table is invalid, so that routes report no further errors.
    pub(super) names: Option<BTreeSet<String>>,
    pub(super) urls: BTreeMap<String, EngineUrl>,
    /// For each URL that was read from a file, wholly or in part: how to read it again.
    pub(super) credentials: Vec<(EngineUrl, Credentials)>,
    /// Each engine's default features and guarantees. Empty if the file is read without a connector.
    pub(super) infos: BTreeMap<String, EngineInfo>,
    /// The names of the environment variables that hold secrets.
    pub(super) variables: Vec<String>,
}

pub(super) fn read(root: Field<'_>, context: &Context<'_>) -> Engines {
    let mut engines = Engines::default();
    let missing = "the file has no engines; add `[engines.NAME]` with `url = \"...\"`";
    let table = root.get("engines").or_else(|| root.refuse(missing));
    let Some(entries) = table.and_then(|table| table.named(ENGINES_MAX)) else { return engines };
    engines.names = Some(entries.iter().map(|entry| entry.key.to_owned()).collect());
    for entry in entries {
        engines.add(entry, context);
    }
    engines
}

impl Engines {
    fn add(&mut self, entry: Field<'_>, context: &Context<'_>) -> Option<()> {
        let (field, template) = self.template(entry.table(&KEYS)?, context)?;
        let url = template.fill(|secret| Some(secret.first.clone()))?;
        let scheme = split_scheme(&url).map(|(scheme, _)| scheme).unwrap_or_default();
        if scheme == "config" {
            return field.refuse(
                "an engine cannot be another configuration; copy its engines and routes into this file",
            );
        }
        let url = with_absolute_path(&url, context.directory).unwrap_or(url);
        // Several engines may have the URL `memory:`, because each of them is a separate engine.
        let is_same = |other: &EngineUrl| {
            scheme != "memory" && other.0.trim_end_matches('/') == url.trim_end_matches('/')
        };
        if let Some((other, _)) = self.urls.iter().find(|(_, other)| is_same(other)) {
            return field.refuse(format!(
                "the engine `{other}` has the same URL; use one name for one engine, in as many routes as you need"
            ));
        }
        if let Some(connector) = context.connector {
            let info = connector.describe(&url).map_err(|error| field.error(error.to_string())).ok()?;
            self.infos.insert(entry.key.to_owned(), info);
        }
        if template.url.file.is_some()
            || template.password.as_ref().is_some_and(|password| password.file.is_some())
        {
            let source = format!("the files of the engine `{}`", entry.key);
            let credentials =
                Credentials::default().rereading_url(&source, move || template.fill(Secret::current));
            self.credentials.push((EngineUrl(url.clone()), credentials));
        }
        self.urls.insert(entry.key.to_owned(), EngineUrl(url));
        Some(())
    }

    /// The field that gives the engine's URL, and the URL's parts.
    fn template<'a>(&mut self, entry: Field<'a>, context: &Context<'_>) -> Option<(Field<'a>, Template)> {
        let password = entry.one_of(&KEYS[3..]);
        let password = password.map(|field| (field, secret::read(field, context, &mut self.variables)));
        let field = entry
            .one_of(&KEYS[..3])
            .or_else(|| entry.refuse("the engine has no URL; add `url`, `url_env` or `url_file`"))?;
        let url = match field.key {
            "url" => written_url(field)?.to_owned(),
            _ => secret::read(field, context, &mut self.variables)?.trim().to_owned(),
        };
        // Refuse a single word here, because it may be a password, and the connector's error would quote it as an unknown
        // scheme.
        if !url.contains([':', '=']) {
            return field
                .refuse("the value is not an engine URL; start it with a scheme, as in `redis://HOST`");
        }
        if field.key == "url_file" && has_comment(&url) {
            return field
                .refuse("the file has a comment after the URL; remove it, or write the `#` as `%23`");
        }
        let password = match (password, url.contains(PASSWORD)) {
            (None, false) => None,
            (None, true) => {
                return field.refuse("the URL has `${password}`, but the engine has no password; add `password_env` or `password_file`");
            }
            (Some((password, _)), false) => {
                return password.at_key().refuse(
                    "the URL has no `${password}` to replace; write it as in `redis://USER:${password}@HOST`",
                );
            }
            (Some(_), true) if split_scheme(&url).is_err() => {
                return field.refuse("`${password}` is percent-encoded, so it needs a URL; write `SCHEME://USER:${password}@HOST`");
            }
            (Some((field, password)), true) => Some(Secret::new(password?, field, context)),
        };
        Some((field, Template { url: Secret::new(url, field, context), password }))
    }
}

/// An engine's URL, and the value of `${password}` in it.
struct Template {
    url: Secret,
    password: Option<Secret>,
}

impl Template {
    fn fill(&self, value: fn(&Secret) -> Option<String>) -> Option<String> {
        let url = value(&self.url)?.trim().to_owned();
        let Some(password) = &self.password else { return Some(url) };
        Some(url.replace(PASSWORD, &utf8_percent_encode(&value(password)?, NON_ALPHANUMERIC).to_string()))
    }
}

fn written_url(field: Field<'_>) -> Option<&str> {
    let url = field.string()?;
    if url.starts_with('$') || url.replace(PASSWORD, "").contains("${") {
        return field.refuse(
            "only `${password}` is replaced in a URL; use it with `password_env`, or read the whole URL with `url_env`",
        );
    }
    Some(url)
}

/// Resolves the relative path of a `sqlite:` URL against `directory`. Otherwise clients with different working directories would
/// use different locks. Returns `None` for any other URL.
fn with_absolute_path(url: &str, directory: &Path) -> Option<String> {
    let (scheme, rest) = split_scheme(url).ok().filter(|(scheme, _)| scheme.starts_with("sqlite"))?;
    let (path, options) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
    let path = decode(path.strip_prefix("//").unwrap_or(path)).ok()?;
    // An absolute path, an empty path, `:memory:` and a URL with a user or password are left unchanged, because the SQLite engine
    // interprets or refuses those itself.
    let first = path.split('/').next()?;
    if first.is_empty() || first.ends_with(":memory:") || rest.starts_with("//") && first.contains([':', '@'])
    {
        return None;
    }
    let path = std::path::absolute(directory.join(&path)).ok()?;
    Some(format!(
        "{scheme}:{}{options}",
        percent_encode(path.as_os_str().as_encoded_bytes(), ENCODED_IN_PATH)
    ))
}
