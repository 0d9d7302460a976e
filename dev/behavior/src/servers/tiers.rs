//! The routing engine: a configuration file, and the servers that it names.

use std::io;
use std::sync::Arc;

use leasehold_testkit::TempDir;
use leasehold_testkit::redis::Redis;

use super::Servers;

/// Routes over the engines `a` and `b`.
pub(super) const SHARDS: &str = "
    # A hierarchy must live on one engine.
    [[routes]]
    pattern = 'behavior/*/w/**'
    engine = 'a'
    [[routes]]
    pattern = '**'
    shards = ['a', 'b']";
pub(super) const BOTH: &str = "
    [[routes]]
    pattern = '**'
    engine = 'a'
    move = { phase = 'both', engine = 'b' }";

struct Tiers {
    directory: TempDir,
    _servers: Vec<Redis>,
}

impl Servers for Tiers {
    fn url(&self) -> String {
        format!("config:{}/leasehold.toml", self.directory.path().display())
    }
}

pub(super) fn over_memory(routes: &str) -> io::Result<Arc<dyn Servers>> {
    configure(routes, ["memory:", "memory:"], Vec::new())
}

pub(super) fn over_redis(routes: &str) -> io::Result<Arc<dyn Servers>> {
    let servers = Redis::builder().start_many(2)?;
    configure(routes, [&servers[0].url(), &servers[1].url()], servers)
}

fn configure(routes: &str, [a, b]: [&str; 2], servers: Vec<Redis>) -> io::Result<Arc<dyn Servers>> {
    let directory = leasehold_testkit::scratch()?;
    let file = format!("[engines.a]\nurl = '{a}'\n[engines.b]\nurl = '{b}'\n{routes}\n");
    std::fs::write(directory.path().join("leasehold.toml"), file)?;
    Ok(Arc::new(Tiers { directory, _servers: servers }))
}
