//! The public API of `leasehold-redis` at 7a9a257.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::path::PathBuf;
use std::time::Duration;

use leasehold_core::tls::Tls;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, EngineInfo, Env, Result};
use leasehold_redis::{Access, Address, Config, Redis, Target};

use super::AutoTraits;

// Re-exports

same_items!(in_root: leasehold_redis == leasehold_core::tls { Tls });

// leasehold_redis

functions!(leasehold_redis {
    fn info() -> &'static EngineInfo;
});

fields!(Access {
    user: Option<String>, password: Option<String>, db: i64, tls: Option<Tls>,
    sentinel: Option<(Option<String>, String)>; ..
});
implements!(Access: Clone + Default + AutoTraits);

fields!(Address { host: String, port: u16 });
implements!(Address: Clone + PartialEq + Eq + Debug + Hash + PartialOrd + Ord + Display + AutoTraits);

fields!(Config { target: Target, access: Access, prefix: String, timeout: Duration, wait_replicas: u32; .. });
implements!(Config: Clone + Debug + AutoTraits);
methods!(Config {
    fn new(target: Target) -> Config;
    fn from_url(url: EngineUrl) -> Result<Config>;
    fn nodes_from_url(url: &mut EngineUrl) -> Result<Vec<Config>>;
});

implements!(Redis: Clone + Debug + Engine + Send + Sync + Unpin);
methods!(Redis {
    async fn open(config: Config, env: Env) -> Result<Redis>;
    async fn open_node(config: Config, env: Env) -> Result<Redis>;
    fn is_connected(&self) -> bool;
    fn run_id(&self) -> Option<&str>;
});

variants!(Target {
    Server(Address), Socket(PathBuf), Sentinel { sentinels: Vec<Address>, master: String }, Cluster(Vec<Address>); _
});
implements!(Target: Clone + PartialEq + Eq + Debug + Display + AutoTraits);
