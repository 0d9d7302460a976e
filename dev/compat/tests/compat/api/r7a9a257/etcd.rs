//! The public API of `leasehold-etcd` at 7a9a257.

use std::fmt::Debug;
use std::time::Duration;

use leasehold_core::ordered::{Ordered, Store};
use leasehold_core::tls::Tls;
use leasehold_core::url::EngineUrl;
use leasehold_core::{EngineInfo, Env, Result};
use leasehold_etcd::{Config, Etcd, Leases};

use super::AutoTraits;

// Re-exports

same_items!(in_root: leasehold_etcd == leasehold_core::tls { Tls });

// leasehold_etcd

alias!(Etcd = Ordered<Leases>);
functions!(leasehold_etcd {
    fn info() -> &'static EngineInfo;
    async fn open(config: Config, env: Env) -> Result<Etcd>;
});

fields!(Config {
    members: Vec<String>, login: Option<(String, String)>, tls: Option<Tls>, prefix: String, timeout: Duration; ..
});
implements!(Config: Clone + Debug + AutoTraits);
methods!(Config {
    fn new(members: Vec<String>) -> Config;
    fn from_url(url: EngineUrl) -> Result<Config>;
});

implements!(Leases: Clone + Debug + Store + Send + Sync + Unpin);
