//! The public API of `leasehold-zookeeper` at 7a9a257.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::path::PathBuf;
use std::time::Duration;

use leasehold_core::ordered::{Ordered, Store};
use leasehold_core::url::EngineUrl;
use leasehold_core::{EngineInfo, Env, Result};
use leasehold_zookeeper::{Acl, Address, Config, Tls, Tree, ZooKeeper};

use super::AutoTraits;

// leasehold_zookeeper

alias!(ZooKeeper = Ordered<Tree>);
functions!(leasehold_zookeeper {
    fn info() -> &'static EngineInfo;
    async fn open(config: Config, env: Env) -> Result<ZooKeeper>;
});

variants!(Acl { Open, Creator });
implements!(Acl: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);

fields!(Address { host: String, port: u16 });
implements!(Address: Clone + PartialEq + Eq + Debug + Hash + PartialOrd + Ord + Display + AutoTraits);

fields!(Config {
    servers: Vec<Address>, chroot: String, login: Option<(String, String)>, tls: Option<Tls>, acl: Acl,
    timeout: Duration, tick: Option<Duration>; ..
});
implements!(Config: Clone + Debug + AutoTraits);
methods!(Config {
    fn new(servers: Vec<Address>) -> Config;
    fn from_url(url: EngineUrl) -> Result<Config>;
});

fields!(Tls { ca: PathBuf, identity: Option<(PathBuf, PathBuf)>; .. });
implements!(Tls: Clone + PartialEq + Eq + Debug + AutoTraits);

implements!(Tree: Debug + Store + Send + Sync + Unpin);
