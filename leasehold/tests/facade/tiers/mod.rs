//! The routing engine over real engines, configured by files.
#![cfg(all(feature = "config", feature = "etcd", feature = "redis", feature = "sqlite"))]

mod disagreement;
mod moves;
mod outages;
mod routes;

use std::time::Duration;

use leasehold::{Client, Error, ErrorKind, IfFree, Query};
use leasehold_testkit::TempDir;
use leasehold_testkit::events::BOUND;

/// No lock of these tests expires, however slow the machine is.
const TTL: Duration = Duration::from_secs(60);

/// Named engines, and the configuration files of their clients.
struct Site {
    directory: TempDir,
    engines: Vec<(&'static str, String)>,
}

impl Site {
    fn new(engines: impl IntoIterator<Item = (&'static str, String)>) -> Self {
        Self { directory: leasehold_testkit::scratch().unwrap(), engines: engines.into_iter().collect() }
    }

    /// A site with one SQLite file for each name.
    fn sqlite(names: &[&'static str]) -> Self {
        let mut site = Self::new([]);
        let url = |name| format!("sqlite:{}/{name}.db", site.directory.path().display());
        site.engines = names.iter().map(|&name| (name, url(name))).collect();
        site
    }

    /// Writes a file with these routes and the engines that they name, and returns its URL.
    fn file(&self, routes: &str) -> String {
        let used = self.engines.iter().filter(|(name, _)| routes.contains(&format!("'{name}'")));
        let engines: String = used.map(|(name, url)| format!("[engines.{name}]\nurl = '{url}'\n")).collect();
        let (_, path) = tempfile::NamedTempFile::new_in(&self.directory).unwrap().keep().unwrap();
        std::fs::write(&path, format!("{routes}\n{engines}")).unwrap();
        format!("config:{}", path.display())
    }

    async fn client(&self, routes: &str) -> Client {
        leasehold::connect(&self.file(routes)).ttl(TTL).await.unwrap()
    }

    /// The locks in use in one engine, as a client of only that engine sees them.
    async fn locks_in(&self, engine: &str) -> Vec<String> {
        let (_, url) = self.engines.iter().find(|(name, _)| *name == engine).unwrap();
        let client = leasehold::connect(url).await.unwrap();
        let page = client.inspect(Query { limit: 1000, ..Query::default() }).await.unwrap();
        let names = page.queues.into_iter().map(|queue| queue.name);
        names.filter(|name| !name.is_companion()).map(|name| name.to_string()).collect()
    }
}

/// A route to one engine.
fn route(pattern: &str, engine: &str) -> String {
    format!("[[routes]]\npattern = '{pattern}'\nengine = '{engine}'\n")
}

/// The route `stock/**`, with its move if it has a phase.
fn stock(engines: &[&str], moving: Option<(&str, &[&str])>) -> String {
    let list = |names: &[&str]| format!("['{}']", names.join("', '"));
    let moving = moving.map(|(phase, to)| format!("move = {{ phase = '{phase}', shards = {} }}\n", list(to)));
    format!("[[routes]]\npattern = 'stock/**'\nshards = {}\n{}", list(engines), moving.unwrap_or_default())
}

/// Whether the lock is free. It is released again.
async fn is_free(client: &Client, name: &str) -> bool {
    let Some(guard) = client.mutex(name).unwrap().try_lock().await.if_free().unwrap() else { return false };
    guard.release().await.unwrap();
    true
}

/// Checks that a lock fails with this kind of error, whose report has these words.
async fn assert_fails(client: &Client, name: &str, kind: ErrorKind, words: &[&str]) {
    let attempt = async { client.mutex(name)?.try_lock().await.if_free() };
    let error: Error = attempt.await.unwrap_err();
    assert_eq!(error.kind(), kind, "{}", error.report());
    assert!(words.iter().all(|word| error.report().contains(word)), "{}", error.report());
}

async fn shut_down(client: Client) {
    client.shutdown(BOUND).await.unwrap();
}
