//! The public API of `leasehold-consul` at 7a9a257.

use std::fmt::{Debug, Display};
use std::time::Duration;

use leasehold_consul::{Address, Config, Consul, Kv};
use leasehold_core::ordered::{Ordered, Store};
use leasehold_core::tls::Tls;
use leasehold_core::url::EngineUrl;
use leasehold_core::{EngineInfo, Env, Result};

use super::AutoTraits;

// Re-exports

same_items!(in_root: leasehold_consul == leasehold_core::tls { Tls });

// leasehold_consul

alias!(Consul = Ordered<Kv>);
functions!(leasehold_consul {
    fn info() -> &'static EngineInfo;
    async fn open(config: Config, env: Env) -> Result<Consul>;
});

fields!(Address { host: String, port: u16 });
implements!(Address: Clone + PartialEq + Eq + Debug + Display + AutoTraits);

fields!(Config {
    servers: Vec<Address>, token: Option<String>, dc: Option<String>, ns: Option<String>, prefix: String,
    suffix: String, lock_delay: Duration, timeout: Duration, tls: Option<Tls>; ..
});
implements!(Config: Clone + Debug + AutoTraits);
methods!(Config {
    fn new(servers: Vec<Address>) -> Config;
    fn from_url(url: EngineUrl) -> Result<Config>;
});

implements!(Kv: Clone + Debug + Store + Send + Sync + Unpin);
