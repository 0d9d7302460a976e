//! The public API of `leasehold-dynamodb` at 7a9a257.

use std::fmt::Debug;
use std::time::Duration;

use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, EngineInfo, Env, Result};
use leasehold_dynamodb::{Config, DynamoDb, Layout};

use super::AutoTraits;

// leasehold_dynamodb

functions!(leasehold_dynamodb {
    async fn create(config: &Config, env: Env) -> Result<()>;
    fn info() -> &'static EngineInfo;
    fn schema(config: &Config) -> Result<String>;
});

fields!(Config {
    table: String, region: Option<String>, endpoint: Option<String>, login: Option<(String, String)>,
    profile: Option<String>, poll: Duration, timeout: Duration, forget: Option<Duration>, layout: Layout; ..
});
implements!(Config: Clone + Debug + AutoTraits);
methods!(Config {
    fn new(table: impl Into<String>) -> Config;
    fn from_url(url: EngineUrl) -> Result<Config>;
});

implements!(DynamoDb: Debug + Engine + Send + Sync + Unpin);
methods!(DynamoDb {
    async fn open(config: Config, env: Env) -> Result<DynamoDb>;
});

variants!(Layout { Own, Aws });
implements!(Layout: Clone + Copy + PartialEq + Eq + Debug + Default + AutoTraits);
