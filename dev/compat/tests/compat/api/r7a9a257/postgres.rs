//! The public API of `leasehold-postgres` at 7a9a257.

use std::fmt::Debug;
use std::time::Duration;

use leasehold_core::tls::Tls;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, EngineInfo, Env, Result};
use leasehold_postgres::advisory::{Advisory, Config as AdvisoryConfig, Keys};
use leasehold_postgres::{Config, Postgres, SCHEMA};

use super::AutoTraits;

// Re-exports

same_items!(in_root: leasehold_postgres == leasehold_core::tls { Tls });

// leasehold_postgres

constant!(SCHEMA: &str);
functions!(leasehold_postgres {
    fn info() -> &'static EngineInfo;
});

fields!(Config { server: tokio_postgres::Config, tls: Option<Tls>, timeout: Duration, listen: bool; .. });
implements!(Config: Clone + Debug + AutoTraits);
methods!(Config {
    fn new(server: tokio_postgres::Config) -> Config;
    fn from_url(url: EngineUrl) -> Result<Config>;
});

implements!(Postgres: Debug + Engine + Send + Sync + Unpin);
methods!(Postgres {
    async fn open(config: Config, env: Env) -> Result<Postgres>;
});

// leasehold_postgres::advisory

functions!(leasehold_postgres::advisory {
    fn info() -> &'static EngineInfo;
});

implements!(Advisory: Debug + Engine + Send + Sync + Unpin);
methods!(Advisory {
    async fn open(config: AdvisoryConfig, env: Env) -> Result<Advisory>;
});

fields!(AdvisoryConfig { database: Config, keys: Keys, waiters: usize; .. });
implements!(AdvisoryConfig: Clone + Debug + AutoTraits);
methods!(AdvisoryConfig {
    fn new(database: Config) -> AdvisoryConfig;
    fn from_url(url: EngineUrl) -> Result<AdvisoryConfig>;
});

variants!(Keys { Sqlx, Madelson });
implements!(Keys: Clone + Copy + Debug + Default + PartialEq + Eq + AutoTraits);
