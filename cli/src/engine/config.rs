//! The configuration file that `--config`, LEASEHOLD_CONFIG or `config:PATH` names.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use leasehold::tiers::{ConfigFile, Connector, EngineUrl, Problem};
use leasehold::{EngineInfo, Env, UrlConnector};

use crate::exit::{Failure, USAGE};

/// A configuration file, which is read when it is first needed.
pub(super) struct Configured {
    /// The path as the user gave it, for messages.
    pub(super) path: PathBuf,
    pub(super) absolute: PathBuf,
    file: OnceLock<ConfigFile>,
}

impl Configured {
    /// The file of a `config:` URL; `None` for any other URL.
    pub(super) fn of_url(url: &str) -> Result<Option<Self>, Failure> {
        let Some(url) = leasehold::url::EngineUrl::parse(url).ok().filter(|url| url.scheme() == "config")
        else {
            return Ok(None);
        };
        let path = ConfigFile::path_from_url(url)?;
        let absolute = std::path::absolute(&path).map_err(|e| {
            Failure::new(USAGE, format!("cannot find the current directory: {e}; use an absolute path"))
        })?;
        Ok(Some(Self { path, absolute, file: OnceLock::new() }))
    }

    pub(super) fn file(&self) -> Result<&ConfigFile, Failure> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }
        let file = read(&self.path).map_err(|problems| Problem::error(&problems))?;
        Ok(self.file.get_or_init(|| file))
    }
}

/// The `config:` URL of a path. White space is encoded, because a URL is trimmed.
pub(super) fn url_of(path: &str) -> String {
    let path = path.replace('%', "%25").replace('?', "%3F").replace(';', "%3B").replace(' ', "%20");
    // `config://PATH` would drop the first two slashes.
    format!("config:{}{path}", if path.starts_with("//") { "//" } else { "" })
}

/// Reads a file, and checks it against the engines of this build.
pub(crate) fn read(path: &Path) -> Result<ConfigFile, Vec<Problem>> {
    ConfigFile::read(path, &UrlConnector::new(Env::system()))
}

/// The default features and guarantees of a configured engine.
pub(crate) fn describe(url: &EngineUrl) -> leasehold::Result<EngineInfo> {
    UrlConnector::new(Env::system()).describe(&url.0)
}
