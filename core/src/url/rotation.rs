//! Rereads a running engine's URL from its file, to pick up a changed login.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{EngineUrl, decode, is_secret};
use crate::credentials::Credentials;
use crate::examine::{Finding, Severity};
use crate::text::{self, FILE_BYTES_MAX};
use crate::warnings::Reporter;

/// The options of all engines that hold a login, or name its file.
const LOGIN_OPTIONS: [&str; 12] = [
    "user",
    "username",
    "pass",
    "passwd",
    "password",
    "passfile",
    "token",
    "token_file",
    "token-file",
    "sentinel_user",
    "sentinel_username",
    "sentinel_password",
];

/// A URL's scheme, hosts, path and sorted options, without its login.
type Settings = (String, String, Vec<(String, String)>);

/// What all clones of a URL with [`Credentials`] share.
pub(super) struct Rotation {
    credentials: Credentials,
    in_use: Settings,
    reporter: Reporter,
}

impl PartialEq for Rotation {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Rotation {}

/// Splits a URL's text around its login: up to and including `//`, the login with its `@`, and the rest.
pub(super) fn split_login(raw: &str) -> (&str, &str, &str) {
    let (start, rest) = raw.split_at(raw.find("//").map_or(0, |at| at + 2));
    let has_host = !start.is_empty() && !rest.starts_with('/');
    let (login, rest) = rest.split_at(rest.find('@').filter(|_| has_host).map_or(0, |at| at + 1));
    (start, login, rest)
}

impl EngineUrl {
    /// Makes the engine get its login from `credentials` too. Call it before any option is taken out.
    #[must_use]
    pub fn with_credentials(self, credentials: Credentials) -> Self {
        let rotation = Rotation { credentials, in_use: self.settings(), reporter: Reporter::default() };
        Self { rotation: Some(Arc::new(rotation)), ..self }
    }

    /// Whether a callback supplies the password, so that the URL needs none.
    pub fn has_callback(&self) -> bool {
        self.credentials().is_some_and(Credentials::has_callback)
    }

    pub(crate) fn credentials(&self) -> Option<&Credentials> {
        self.rotation.as_ref().map(|rotation| &rotation.credentials)
    }

    /// Reads a file with a secret that this URL names.
    ///
    /// # Errors
    /// Those of [`text::read`]. A pipe is read only at the start, because opening it again could block.
    pub fn read_secret_file(&self, path: impl AsRef<Path>) -> io::Result<String> {
        text::decode(&self.read_secret_bytes(path)?)
    }

    /// Like [`read_secret_file`](Self::read_secret_file), without decoding. Not part of the stable API.
    #[doc(hidden)]
    pub fn read_secret_bytes(&self, path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
        if self.is_reread {
            text::check_regular(path.as_ref())?;
        }
        text::read_bytes(path, FILE_BYTES_MAX)
    }

    /// Prepares this URL to be parsed again later, with the environment variables that the process has now.
    pub(crate) fn for_rereading(self) -> Self {
        let url = Self { is_reread: true, ..self };
        if url.variables.is_some() {
            return url;
        }
        let variables = std::env::vars_os();
        url.with_variables(
            variables.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())),
        )
    }

    /// This URL with the login that its source has now. `None` if the source is missing or half written.
    pub(crate) fn reread(&self) -> Option<Self> {
        let Some((rotation, source)) = self
            .rotation
            .as_ref()
            .and_then(|rotation| Some((rotation, rotation.credentials.url_source.as_ref()?)))
        else {
            return Some(self.clone());
        };
        let mut changed = (source.parse)(&(source.read)()?).ok()?;
        if self.has_login() && !changed.has_login() {
            return None;
        }
        rotation.compare(&changed.settings(), &source.name);
        let ((start, _, rest), (_, login, _)) = (split_login(&self.raw), split_login(&changed.raw));
        let raw = [start, login, rest].concat();
        let mut url = Self { rest: decode(&raw).ok()?, raw, ..self.clone() };
        url.ignore(&LOGIN_OPTIONS);
        url.options.extend(changed.take_all(&LOGIN_OPTIONS));
        Some(url)
    }

    /// The URL without its login and its secrets, and with its options in a fixed order. The text is for comparing URLs, and
    /// cannot be parsed again.
    pub fn without_secrets(&self) -> String {
        let (scheme, location, options) = self.settings();
        let options = options.iter().filter(|(key, _)| !is_secret(key));
        options.fold(format!("{scheme}:{location}"), |text, (key, value)| format!("{text} {key}={value}"))
    }

    fn has_login(&self) -> bool {
        !split_login(&self.raw).1.is_empty() || self.options.iter().any(|(key, _)| is_login_option(key))
    }

    fn settings(&self) -> Settings {
        let (start, _, rest) = split_login(&self.raw);
        let mut options: Vec<_> =
            self.options.iter().filter(|(key, _)| !is_login_option(key)).cloned().collect();
        options.sort();
        (self.scheme.clone(), [start, rest].concat(), options)
    }
}

fn is_login_option(key: &str) -> bool {
    LOGIN_OPTIONS.iter().any(|name| name.eq_ignore_ascii_case(key))
}

impl Rotation {
    /// Warns once if `settings` are not those in use.
    fn compare(&self, settings: &Settings, source: &str) {
        if *settings == self.in_use {
            return self.reporter.clear();
        }
        let message = format!(
            "the engine URL in {source} has changed in more than its login, and this process keeps its servers and options"
        );
        self.reporter.warn(Finding::new(
            "lock-space",
            Severity::Warning,
            message,
            "restart it to apply the change",
        ));
    }
}
