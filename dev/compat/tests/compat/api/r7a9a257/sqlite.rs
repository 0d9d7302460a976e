//! The public API of `leasehold-sqlite` at 7a9a257.

use std::fmt::Debug;
use std::path::PathBuf;

use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, EngineInfo, Env, Result};
use leasehold_sqlite::{Config, Sqlite};

use super::AutoTraits;

// leasehold_sqlite

functions!(leasehold_sqlite {
    fn info() -> &'static EngineInfo;
});

fields!(Config { path: PathBuf, boot_id: Option<String>; .. });
implements!(Config: Clone + Debug + PartialEq + Eq + AutoTraits);
methods!(Config {
    fn new(path: impl Into<PathBuf>) -> Config;
    fn of_user() -> Result<Config>;
    fn from_url(url: EngineUrl) -> Result<Config>;
    fn default_path() -> Result<PathBuf>;
});

implements!(Sqlite: Debug + Engine + Send + Sync + Unpin);
methods!(Sqlite {
    async fn open(config: Config, env: Env) -> Result<Sqlite>;
});
