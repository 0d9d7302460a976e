//! The public API of `leasehold-mysql` at 7a9a257.

use std::fmt::Debug;
use std::time::Duration;

use leasehold_core::tls::Tls;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, EngineInfo, Env, Result};
use leasehold_mysql::getlock::{Config as GetlockConfig, GetLock};
use leasehold_mysql::{Config, MySql, SCHEMA};

use super::AutoTraits;

// Re-exports

same_items!(in_root: leasehold_mysql == leasehold_core::tls { Tls });

// leasehold_mysql

constant!(SCHEMA: &str);
functions!(leasehold_mysql {
    fn info() -> &'static EngineInfo;
});

fields!(Config {
    servers: Vec<(String, u16)>, socket: Option<String>, user: String, password: Option<String>, database: String,
    tls: Option<Tls>, timeout: Duration, listen: bool; ..
});
implements!(Config: Clone + Debug + AutoTraits);
methods!(Config {
    fn new(host: &str, user: &str, database: &str) -> Config;
    fn from_url(url: EngineUrl) -> Result<Config>;
});

implements!(MySql: Debug + Engine + Send + Sync + Unpin);
methods!(MySql {
    async fn open(config: Config, env: Env) -> Result<MySql>;
});

// leasehold_mysql::getlock

functions!(leasehold_mysql::getlock {
    fn info() -> &'static EngineInfo;
});

fields!(GetlockConfig { server: Config, waiters: usize; .. });
implements!(GetlockConfig: Clone + Debug + AutoTraits);
methods!(GetlockConfig {
    fn new(server: Config) -> GetlockConfig;
    fn from_url(url: EngineUrl) -> Result<GetlockConfig>;
});

implements!(GetLock: Debug + Engine + Send + Sync + Unpin);
methods!(GetLock {
    async fn open(config: GetlockConfig, env: Env) -> Result<GetLock>;
});
