//! Test helpers: engines and clients on a node, and shorthands for inspecting the engine and the node.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use leasehold_core::url::EngineUrl;
use leasehold_core::{Client, Engine, Env, Name, Query, Result};
use leasehold_etcd::{Config, Etcd};
use leasehold_testkit::etcd::Etcd as Node;

pub(crate) use leasehold_testkit::events::*;

/// A TTL longer than any test, so that a leaked claim hangs its test.
pub(crate) const LONG: Duration = Duration::from_secs(3600);

/// An engine on the node of this URL.
pub(crate) async fn try_open(url: &str) -> Result<Etcd> {
    open_with(url, &[]).await
}

/// Like [`try_open`], with these environment variables.
pub(crate) async fn open_with(url: &str, variables: &[(&str, &str)]) -> Result<Etcd> {
    let url = EngineUrl::parse(url)?.with_variables(variables.iter().copied());
    leasehold_etcd::open(Config::from_url(url)?, Env::system()).await
}

/// Opens an engine, and retries until the cluster has a leader. On a busy machine, a cluster holds an election now and
/// then.
pub(crate) async fn open(url: &str) -> Etcd {
    ask(async || try_open(url).await).await
}

/// A client with its own engine.
pub(crate) async fn client(url: &str, ttl: Duration) -> Client {
    Client::builder(open(url).await).ttl(ttl).owner("test").spawn().unwrap()
}

/// The number of a lock's holders and waiters.
pub(crate) async fn claim_count(engine: &dyn Engine, name: &str) -> usize {
    let page = engine.inspect(Query::exactly(&Name::new(name).unwrap()), None).await.unwrap();
    page.queues.iter().find(|queue| queue.name.as_str() == name).map_or(0, |queue| queue.claims.len())
}

/// The names of the locks that have holders or waiters.
pub(crate) async fn names(engine: &dyn Engine, prefix: &str, limit: usize) -> Vec<String> {
    let page = engine.inspect(Query { prefix: prefix.to_owned(), limit, after: None }, None).await.unwrap();
    page.queues.iter().map(|queue| queue.name.to_string()).collect()
}

/// All keys in the node, except the session, notification and marker keys.
pub(crate) fn lock_keys(node: &Node) -> Vec<String> {
    node.keys("").unwrap().into_iter().filter(|key| !key.contains("%session/")).collect()
}

/// Reads one key with `etcdctl`, and returns a function that looks up its fields by the names that `etcdctl` prints.
pub(crate) fn fields(node: &Node, key: &str) -> impl Fn(&str) -> String {
    let printed = node.ctl(["get", "-w", "fields", key]).unwrap();
    move |field: &str| {
        let start = format!("\"{field}\" : ");
        let line = printed.lines().find_map(|line| line.strip_prefix(&start));
        line.unwrap_or_else(|| panic!("no {field} in {printed}")).to_owned()
    }
}

/// Starts `etcdctl lock NAME -- sh -c SCRIPT`.
pub(crate) fn etcdctl_lock(node: &Node, name: &str, script: &str) -> Child {
    let mut command: Command = node.ctl_command().unwrap();
    command.args(["lock", name, "--", "sh", "-c", script]).stdin(Stdio::null()).stdout(Stdio::null());
    command.spawn().unwrap()
}
