//! The path of the database, and how a URL gives it.

use std::path::PathBuf;

use leasehold_core::Result;
use leasehold_core::examine::Finding;
use leasehold_core::url::EngineUrl;

use crate::error::invalid_url;

/// URL options of other SQLite drivers, which are ignored because the engine configures its own connection. Each is
/// also ignored with a leading `_`, as Go's drivers write it.
const IGNORED: [&str; 20] = [
    "auto_vacuum",
    "busy_timeout",
    "cache",
    "cache_size",
    "check_same_thread",
    "connection_limit",
    "fk",
    "foreign_keys",
    "journal",
    "journal_mode",
    "loc",
    "pool",
    "pool_timeout",
    "pragma",
    "socket_timeout",
    "synchronous",
    "time_format",
    "timeout",
    "txlock",
    "uri",
];

/// The settings of a SQLite engine.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Config {
    /// The database file. It is created if it is missing. Its directory must exist, except for the default one.
    pub path: PathBuf,
    pub(crate) create: Create,
    /// Replaces this machine's boot id, for tests of restarts.
    #[doc(hidden)]
    pub boot_id: Option<String>,
    pub(crate) warnings: Vec<Finding>,
    /// Whether this is the user's default file, because the URL named no file.
    pub(crate) is_default: bool,
    pub(crate) service: bool,
}

/// What the engine may create when it opens a database that does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Create {
    Nothing,
    File,
    /// The file and its directory. Only the current user can access a directory that is created.
    FileAndDirectory,
}

impl Config {
    /// The settings for a database at `path`, which is created if it is missing.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            create: Create::File,
            boot_id: None,
            warnings: Vec::new(),
            is_default: false,
            service: false,
        }
    }

    /// Opens the file in service mode, for a process that locks on behalf of remote clients, such as `leasehold serve`.
    ///
    /// Claims then outlive the process and the machine's boot, and every request is flushed to the disk before it is
    /// answered. Service mode and direct clients refuse each other's files, so the path of [`Config::of_user`] changes
    /// to `service.db` in the same directory.
    #[must_use]
    pub fn for_service(mut self) -> Self {
        if self.is_default && Self::default_path().is_ok_and(|default| default == self.path) {
            self.path.set_file_name("service.db");
        }
        Self { service: true, ..self }
    }

    /// The settings for the current user's own file, [`Config::default_path`]. Its locks do not exclude other users'
    /// processes.
    pub fn of_user() -> Result<Self> {
        Ok(Self { create: Create::FileAndDirectory, is_default: true, ..Self::new(Self::default_path()?) })
    }

    /// Parses `sqlite:PATH` or `sqlite://PATH`. `sqlite:` alone is [`Config::of_user`].
    ///
    /// With `mode=rw` the file must exist. The connection settings of other drivers are ignored.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`](leasehold_core::ErrorKind::InvalidInput) for an in-memory or read-only database, a host, or an unknown option.
    pub fn from_url(mut url: EngineUrl) -> Result<Self> {
        let mode = url.take("mode");
        let path = path_of(url.rest())?;
        let name = path.trim_start_matches('/').trim_start_matches("file:");
        if name == ":memory:" || mode.as_deref() == Some("memory") {
            return Err(invalid_url(
                "other processes cannot see an in-memory SQLite database; name a file, as in `sqlite:/var/lib/locks.db`, or use \
                 `memory:` for locks within one program",
            ));
        }
        let mut config = if path.is_empty() { Self::of_user()? } else { Self::new(path) };
        match mode.as_deref() {
            None | Some("rwc") => {}
            Some("rw") => config.create = Create::Nothing,
            Some(_) => {
                return Err(invalid_url(
                    "locks need write access; write `mode=rwc` or `mode=rw`, or remove `mode`",
                ));
            }
        }
        // Accept `immutable=false`, because sqlx always puts this option in its URLs. `immutable=true` is refused,
        // because it turns file locks off.
        if url.clone().take("immutable").is_some_and(|value| matches!(&*value, "false" | "0")) {
            url.ignore(&["immutable"]);
        }
        for option in IGNORED {
            url.ignore(&[option, &format!("_{option}")]);
        }
        if config.has_tilde() {
            url.warn_of_exclusion(
                "`~` is not expanded, so the locks are in a directory named `~`",
                "write the full path",
            );
        }
        url.warn_of_hash_in_path();
        config.warnings = url.finish()?;
        Ok(config)
    }

    /// `$XDG_STATE_HOME/leasehold/locks.db`, by default in `~/.local/state`. On Windows, it is in `%LOCALAPPDATA%`.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`](leasehold_core::ErrorKind::InvalidInput) if neither `XDG_STATE_HOME` nor `HOME` is set to an absolute path.
    pub fn default_path() -> Result<PathBuf> {
        crate::system::default_file()
    }

    /// Whether the path begins with `~/` or `~USER/`, which only a shell would expand.
    pub(crate) fn has_tilde(&self) -> bool {
        self.path.parent().is_some_and(|directory| directory.as_os_str().as_encoded_bytes().starts_with(b"~"))
    }
}

/// Extracts the path from the text after `sqlite:`. As in sqlx, `//` may precede a relative path too.
fn path_of(rest: &str) -> Result<&str> {
    if let Some(path) = leasehold_core::system::drive_path(rest) {
        return Ok(path);
    }
    let Some(path) = rest.strip_prefix("//") else { return Ok(rest) };
    let first = path.split('/').next().unwrap_or_default();
    if path.is_empty() || first.contains([':', '@']) && first != ":memory:" {
        return Err(invalid_url(
            "expected a path after `sqlite://`, and no host or login; write `sqlite:/var/lib/locks.db`",
        ));
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use leasehold_core::ErrorKind;

    use super::*;
    use crate::system::default_path;

    #[test]
    fn connection_forms() {
        let forms = [
            "sqlite:/a/b.db",
            "sqlite:///a/b.db",
            "sqlite:b%20c.db",
            "sqlite://locks.db",
            "sqlite://./data/locks.db?mode=rwc",
            "sqlite:/a/b.db?mode=rw&cache=shared",
            "sqlite:/a/b.db?_busy_timeout=5000&_pragma=foreign_keys(1)&_pragma=journal_mode(wal)",
            "jdbc:sqlite:/a/b.db?journal_mode=DELETE",
            "sqlite:/a/b.db\n",
            "sqlite:/a/b.db\r",
            "sqlite:/a/b.db ",
            "sqlite:/a/b.db%20",
            "sqlite:/a/b.db?mode=rwc\n",
            "sqlite:~/locks.db",
            "sqlite:./:memory:",
            "sqlite::memory:",
            "sqlite://:memory:",
            "sqlite:///:memory:",
            "sqlite:file::memory:?cache=shared",
            "sqlite:name?mode=memory",
            "sqlite:/a/b.db?mode=ro",
            "sqlite:/a/b.db?immutable=true",
            "sqlite://",
            "sqlite://me:secret@h",
        ];
        let table = forms.map(|form| match EngineUrl::parse(form).and_then(Config::from_url) {
            Ok(Config { path, create, warnings, .. }) => {
                let warnings: Vec<_> = warnings.iter().map(ToString::to_string).collect();
                format!("{form:?}\n    {path:?} {create:?} {warnings:?}")
            }
            Err(error) => format!("{form:?}\n    error: {error}"),
        });
        insta::assert_snapshot!(table.join("\n"));
    }

    #[test]
    fn the_url_that_sqlx_writes_is_accepted() {
        let url = EngineUrl::parse("sqlite://%2Fa%2Fb%2Edb?mode=rwc&cache=private&immutable=false");
        assert_eq!(url.and_then(Config::from_url).unwrap().path, Path::new("/a/b.db"));
    }

    #[test]
    fn the_service_has_a_default_file_of_its_own() {
        let parse = |url: &str| EngineUrl::parse(url).and_then(Config::from_url);
        let direct = Config::default_path().unwrap();
        for (url, create) in [("sqlite:", Create::FileAndDirectory), ("sqlite:?mode=rw", Create::Nothing)] {
            let config = parse(url).unwrap().for_service().for_service();
            assert_eq!((config.path, config.create), (direct.with_file_name("service.db"), create));
        }
        assert_eq!(Config::new(&direct).for_service().path, direct);
        for url in ["sqlite:/a/b.db?service=true", "sqlite:/a/b.db?mode=service"] {
            assert_eq!(parse(url).unwrap_err().kind(), ErrorKind::InvalidInput);
        }
    }

    #[test]
    fn the_default_file_is_in_the_users_state_directory() {
        let paths = |state: &str, home: &str| default_path(Some(state.into()), Some(home.into())).unwrap();
        assert_eq!(paths("/s", "/h"), Path::new("/s/leasehold/locks.db"));
        assert_eq!(paths("", "/h"), Path::new("/h/.local/state/leasehold/locks.db"));
        assert_eq!(paths("relative", "/h"), Path::new("/h/.local/state/leasehold/locks.db"));
        let error = default_path(None, Some("".into())).unwrap_err();
        assert!(error.to_string().contains("there is no default file"), "{error}");
    }
}
