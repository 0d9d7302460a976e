//! Where the engine URL comes from, and what a command under a lock inherits of it.

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use leasehold::Credentials;
use leasehold::sqlite::Config;
use leasehold::tiers::ConfigFile;
use leasehold::url::{EngineUrl, has_comment};
use leasehold_core::text;

use super::args::EngineArgs;
use super::config::{self, Configured};
use super::url::{abbreviated, is_engine_url, is_sqlite, location};
use super::{default, hidden, password};
use crate::exit::{Failure, USAGE};

pub(super) const ENGINE: &str = "LEASEHOLD_ENGINE";
const ENGINE_FILE: &str = "LEASEHOLD_ENGINE_FILE";
const CONFIG: &str = "LEASEHOLD_CONFIG";
/// The origin of an engine that no option or variable names.
const DEFAULT: &str = "the default: per user, on this machine";
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// An engine URL and its origin. It does not implement `Debug`, because the URL can hold a password.
pub(crate) struct Source {
    /// The URL exactly as the user gave it. It is not expanded to a path, because the engine creates the default directory only
    /// for a bare `sqlite:`.
    url: String,
    /// The absolute path of the file that the URL was read from.
    file: Option<PathBuf>,
    /// Set if the URL is `config:PATH`.
    configured: Option<Configured>,
    origin: &'static str,
    password_command: Option<OsString>,
    credentials: Credentials,
    /// Replaces `HOST:PID` as the label of the client.
    pub(crate) owner: Option<String>,
}

fn refuse<T>(message: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::new(USAGE, message))
}

impl Source {
    /// Finds the engine and the sources of its login.
    pub(crate) fn find(args: &EngineArgs) -> Result<Self, Failure> {
        Self::find_for(args, false)
    }

    /// Like [`find`](Self::find), but `is_service` says whether this process is the lock service.
    pub(crate) fn find_for(args: &EngineArgs, is_service: bool) -> Result<Self, Failure> {
        let mut source = Self::find_url(args)?;
        if source.origin == DEFAULT {
            default::check_library_url(&source.url, is_service)?;
        }
        source.password_command = match &args.password_command {
            Some(command) if command.is_empty() => {
                return refuse(
                    "`--password-command` is empty; give a shell command that prints the password",
                );
            }
            Some(command) => Some(command.clone()),
            None => env::var_os(password::VARIABLE)
                .filter(|command| !command.is_empty() && !source.overrides_environment()),
        };
        source.credentials =
            source.password_command.as_deref().map(password::credentials).unwrap_or_default();
        if let Some(file) = source.file.clone() {
            // The file is read again only if it is a regular file, because opening a pipe a second time could block.
            let name = format!("`{}`", file.display());
            let read =
                move || text::read_regular(&file, FILE_BYTES_MAX).ok().filter(|text| problem(text).is_none());
            source.credentials = source.credentials.rereading_url(&name, read);
        }
        Ok(source)
    }

    /// Refuses the default engine for `what`, which must happen once among all hosts.
    pub(crate) fn require_named(&self, what: &str) -> Result<(), Failure> {
        if self.origin == DEFAULT { Err(default::unnamed(what)) } else { Ok(()) }
    }

    /// Whether an option names a different engine than the environment does. The environment's password is then not meant
    /// for this engine.
    fn overrides_environment(&self) -> bool {
        let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
        self.origin.starts_with("`--")
            && [ENGINE, ENGINE_FILE, CONFIG].into_iter().any(is_set)
            && !self.is_inherited()
    }

    /// Takes the URL from an option, else from the environment, else the default. The result has no login.
    pub(crate) fn find_url(args: &EngineArgs) -> Result<Self, Failure> {
        let options = [
            ("`--engine`", args.url.is_some()),
            ("`--engine-file`", args.file.is_some()),
            ("`--config`", args.config.is_some()),
        ];
        if let Some((one, other)) = first_two(options) {
            return refuse(format!("{one} and {other} were both given; use one of them"));
        }
        match (&args.url, &args.file, &args.config) {
            (Some(url), ..) => Self::of_url(url, "`--engine`"),
            (_, Some(path), _) => Self::of_file(path, "`--engine-file`"),
            (.., Some(path)) => Self::of_config(path, "`--config`"),
            (None, None, None) => Self::of_environment(),
        }
    }

    fn of_environment() -> Result<Self, Failure> {
        let [url, file, config] = [ENGINE, ENGINE_FILE, CONFIG].map(env::var_os);
        let has_url = url.as_ref().is_some_and(|url| !url.is_empty());
        if let Some((one, other)) =
            first_two([(ENGINE, has_url), (ENGINE_FILE, file.is_some()), (CONFIG, config.is_some())])
        {
            return refuse(format!("{one} and {other} are both set; unset one of them"));
        }
        match (url, file, config) {
            (_, Some(path), _) => Self::of_file(path.as_ref(), ENGINE_FILE),
            (.., Some(path)) => Self::of_config(path.as_ref(), CONFIG),
            (Some(url), ..) => match url.to_str() {
                Some(url) => Self::of_url(url, if default::is_inherited(url) { DEFAULT } else { ENGINE }),
                None => refuse(format!("{ENGINE} is not valid UTF-8; set it to an engine URL")),
            },
            (None, None, None) => Self::of_url(default::URL, DEFAULT),
        }
    }

    /// The routing engine of a configuration file.
    pub(crate) fn of_config(path: &Path, origin: &'static str) -> Result<Self, Failure> {
        check_path(path, origin, "a configuration file")?;
        match path.to_str() {
            Some(path) => Self::of_url(&config::url_of(path), origin),
            None => {
                refuse(format!("the path in {origin} is not valid UTF-8; rename the file or its directory"))
            }
        }
    }

    fn of_url(url: &str, origin: &'static str) -> Result<Self, Failure> {
        if url.trim().is_empty() {
            // An empty value is usually a secret that was not filled in. Falling back to the default engine would not
            // exclude other machines.
            return refuse(format!(
                "{origin} is empty; set it to an engine URL, or to `sqlite:` for locks of this user on this machine"
            ));
        }
        if url.ends_with(".toml") && !url.contains([':', '=']) {
            return refuse(format!(
                "{origin} takes a URL; for a configuration file, use `--config` or {CONFIG}"
            ));
        }
        Self::new(url, None, origin)
    }

    fn new(url: &str, file: Option<PathBuf>, origin: &'static str) -> Result<Self, Failure> {
        let (configured, credentials) = (Configured::of_url(url)?, Credentials::default());
        Ok(Self {
            url: url.to_owned(),
            file,
            configured,
            origin,
            password_command: None,
            credentials,
            owner: None,
        })
    }

    fn of_file(path: &Path, origin: &'static str) -> Result<Self, Failure> {
        let shown = path.to_string_lossy();
        check_path(path, origin, "a file that contains the engine URL")?;
        let read = text::read(path, FILE_BYTES_MAX);
        let (text, file) = match read.and_then(|text| Ok((text, std::path::absolute(path)?))) {
            Ok(read) => read,
            Err(e) => return refuse(format!("cannot read the engine URL from `{shown}` ({origin}): {e}")),
        };
        if let Some(problem) = problem(&text) {
            return refuse(format!("`{shown}` ({origin}) {problem}"));
        }
        let url = text.trim_matches('\n');
        // CMD inherits the path of this file. With a relative SQLite path in it, a `leasehold` inside CMD would open another
        // database after a change of directory.
        if sqlite_path(url).is_some_and(|path| path.is_relative()) {
            return refuse(format!(
                "the SQLite path in `{shown}` ({origin}) is relative; use an absolute path"
            ));
        }
        let source = Self::new(url, Some(file), origin)?;
        if source.configured.as_ref().is_some_and(|configured| configured.path.is_relative()) {
            return refuse(format!("the path in `{shown}` ({origin}) is relative; use an absolute path"));
        }
        Ok(source)
    }

    /// The URL, with its secrets.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Where the engine gets a fresh login: from the password command, and by reading the URL's file again.
    pub(crate) fn credentials(&self) -> Credentials {
        self.credentials.clone()
    }

    /// The routing configuration, if the engine is one.
    pub(crate) fn config(&self) -> Result<Option<leasehold::tiers::Config>, Failure> {
        Ok(self.config_file()?.map(|file| file.config.clone()))
    }

    /// The routing configuration together with the origins of its values.
    pub(crate) fn config_file(&self) -> Result<Option<&ConfigFile>, Failure> {
        self.configured.as_ref().map(Configured::file).transpose()
    }

    /// The path of the configuration file, as it was given.
    pub(crate) fn config_path(&self) -> Option<&Path> {
        self.configured.as_ref().map(|configured| &*configured.path)
    }

    /// The option or variable that named the engine.
    pub(super) fn origin(&self) -> &'static str {
        self.origin
    }

    /// The hosts or the file, without secrets.
    pub(crate) fn location(&self) -> Option<String> {
        match &self.configured {
            Some(configured) => Some(configured.absolute.display().to_string()),
            None => location(&absolute(&self.url)).filter(|it| !it.is_empty()).map(str::to_owned),
        }
    }

    /// The environment variable, with its value, that selects this engine from any working directory. If the URL came from a
    /// file, the variable names the file and does not contain the URL.
    fn variable(&self) -> (&'static str, OsString) {
        match (&self.file, &self.configured) {
            (Some(file), _) => (ENGINE_FILE, file.into()),
            (None, Some(configured)) => (CONFIG, (&configured.absolute).into()),
            (None, None) => (ENGINE, absolute(&self.url).into()),
        }
    }

    /// Lets a `leasehold` inside `command` use the same engine.
    pub(crate) fn export(&self, command: &mut Command) {
        let (name, value) = self.variable();
        command.env_remove(ENGINE).env_remove(ENGINE_FILE).env_remove(CONFIG).env(name, value);
        match &self.password_command {
            Some(words) => command.env(password::VARIABLE, words),
            None => command.env_remove(password::VARIABLE),
        };
        command.env_remove(hidden::VARIABLE);
        default::export(command, (self.origin == DEFAULT).then(|| absolute(&self.url)));
    }

    /// Whether this process inherited the engine from a `leasehold run` that [exported](Self::export) the same one.
    fn is_inherited(&self) -> bool {
        let (name, value) = self.variable();
        env::var_os(name) == Some(value)
    }

    /// Removes the URL and the credentials of the engine from the environment of `command`, and those of all configured engines.
    pub(crate) fn withhold(&self, command: &mut Command) {
        withhold_engine(&self.url, command);
        if let Ok(Some(file)) = self.config_file() {
            for url in file.config.engines.values() {
                withhold_engine(&url.0, command);
            }
            for name in &file.secret_variables {
                command.env_remove(name);
            }
        }
        // Empty, not unset: a nested `leasehold` must fail instead of falling back to the default engine.
        command.env(ENGINE, "").env_remove(ENGINE_FILE).env_remove(CONFIG).env_remove(password::VARIABLE);
    }
}

/// If `text` is not valid content for `--engine-file`, returns the reason and the remedy.
fn problem(text: &str) -> Option<&'static str> {
    let url = text.trim();
    if url.lines().count() != 1 {
        Some("must contain exactly one line, the engine URL; for a configuration file, use `--config`")
    } else {
        has_comment(url).then_some("has a comment after the engine URL; remove it, or write the `#` as `%23`")
    }
}

fn withhold_engine(url: &str, command: &mut Command) {
    for (name, value) in env::vars_os() {
        if value.to_str().is_some_and(|value| value.trim() == url.trim()) {
            command.env_remove(name);
        }
    }
    for name in leasehold::secret_variables(url) {
        command.env_remove(name);
    }
}

/// The first two of the options or variables that are set.
fn first_two(sources: [(&str, bool); 3]) -> Option<(&str, &str)> {
    let mut set = sources.into_iter().filter_map(|(name, set)| set.then_some(name));
    set.next().zip(set.next())
}

/// Refuses an empty path, and a URL in place of one.
fn check_path(path: &Path, origin: &str, what: &str) -> Result<(), Failure> {
    let shown = path.to_string_lossy();
    if shown.is_empty() {
        return refuse(format!("{origin} is empty; set it to the path of {what}"));
    }
    if is_engine_url(&shown) {
        let url = abbreviated(&shown);
        return refuse(format!("{origin} takes a path, but `{url}` is a URL; use `--engine` or {ENGINE}"));
    }
    Ok(())
}

fn sqlite_path(url: &str) -> Option<PathBuf> {
    let parts = EngineUrl::parse(url).ok().filter(|_| is_sqlite(url))?;
    Some(Config::from_url(parts).ok()?.path)
}

/// Makes the URL's path absolute, so that it names the same engine in a process with another working directory or home
/// directory.
pub(super) fn absolute(url: &str) -> String {
    match sqlite_path(url).and_then(|path| std::path::absolute(path).ok()) {
        Some(path) => {
            let path = path.to_string_lossy().replace('%', "%25");
            let path = path.replace('?', "%3F").replace(';', "%3B").replace('#', "%23");
            format!("sqlite:{path}{}", url.find('?').map_or("", |at| &url[at..]))
        }
        None => url.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_are_completed() {
        let here = env::current_dir().unwrap();
        for relative in ["sqlite:a%20b/c.db", "sqlite3:a b/c.db"] {
            assert_eq!(absolute(relative), format!("sqlite:{}/a b/c.db", here.display()));
        }
        for same in ["sqlite:/x.db", "sqlite:/a%25b.db", "redis://h/0"] {
            assert_eq!(absolute(same), same);
        }
    }
}
