//! The public API of `leasehold-server` at 05e0205.

use std::fmt::{Debug, Display};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{Engine, Error, Pattern, Result};
use leasehold_server::tokens::{Entry, Grant};
use leasehold_server::{Config, Limits, Right, Server, Tls};

use super::AutoTraits;

// leasehold_server

functions!(leasehold_server {
    async fn open(url: &str) -> Result<Arc<dyn Engine>>;
});

fields!(Config {
    listen: SocketAddr, tokens: Option<PathBuf>, tls: Option<Tls>, behind_proxy: bool, limits: Limits,
    metric_groups: Vec<Pattern>, log: fn(log::Level, &str); ..
});
implements!(Config: Clone + Debug + Default + AutoTraits);
methods!(Config {
    fn check(&self) -> Result<()>;
});

fields!(Limits { max_ttl: Duration, polls: usize, claims: usize, connections: usize, read_timeout: Duration; .. });
implements!(Limits: Clone + Debug + Default + AutoTraits);

variants!(Right { Read, Lock, Admin });
implements!(Right: Clone + Copy + Debug + PartialEq + Eq + serde::Serialize + serde::de::DeserializeOwned + Display
    + FromStr<Err = Error> + AutoTraits);

implements!(Server: Send + Sync + Unpin);
methods!(Server {
    async fn bind(engine: Arc<dyn Engine>, config: Config) -> Result<Server>;
    fn address(&self) -> SocketAddr;
    fn run(self, stop: impl Future<Output = ()>) -> impl Future<Output = ()>;
    async fn run(self, stop: impl Future<Output = ()> + Send);
});

fields!(Tls { certificate: PathBuf, key: PathBuf });
implements!(Tls: Clone + Debug + AutoTraits);

// leasehold_server::tokens

functions!(leasehold_server::tokens {
    fn create(path: &Path, grant: &Grant) -> Result<String>;
    fn list(path: &Path) -> Result<Vec<Entry>>;
    fn revoke(path: &Path, name_or_id: &str) -> Result<Vec<Entry>>;
});

fields!(Entry { id: String, grant: Grant });
implements!(Entry: Clone + Debug + PartialEq + Eq + serde::Serialize + AutoTraits);

fields!(Grant { name: String, prefixes: Vec<String>, rights: Vec<Right>, max_ttl: Option<Duration> });
implements!(Grant: Clone + Debug + PartialEq + Eq + serde::Serialize + AutoTraits);
