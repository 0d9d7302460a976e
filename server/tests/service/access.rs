//! Bearer tokens, TLS and connections. The tests use a runtime with one thread, so the service runs only while a test awaits.

mod connections;
mod file;
mod local;
mod raw;
mod rights;
mod settings;
mod tls;

use std::cell::RefCell;
use std::path::PathBuf;

use leasehold_server::tokens::{self, Grant};
use leasehold_server::{Config, Right};
use leasehold_testkit::TempDir;

use crate::world::{Http, Service, eventually};

thread_local! {
    static LOG: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

fn record_log(config: &mut Config) {
    config.log = |_, line| LOG.with_borrow_mut(|lines| lines.push(line.into()));
}

/// How many lines of the log contain the text.
fn logged(text: &str) -> usize {
    LOG.with_borrow(|lines| lines.iter().filter(|line| line.contains(text)).count())
}

async fn await_log(text: &str) {
    eventually(async || (logged(text) > 0).then_some(())).await;
}

fn grant(name: &str, prefixes: &[&str], rights: &[Right]) -> Grant {
    let prefixes = prefixes.iter().map(|&prefix| prefix.into()).collect();
    Grant { name: name.into(), prefixes, rights: rights.into(), max_ttl: None }
}

/// The path of a tokens file in a new directory.
struct TokensFile {
    path: PathBuf,
    directory: TempDir,
}

impl TokensFile {
    fn new() -> Self {
        let directory = leasehold_testkit::scratch().unwrap();
        Self { path: directory.path().join("tokens.json"), directory }
    }

    fn create(&self, grant: &Grant) -> String {
        tokens::create(&self.path, grant).unwrap()
    }

    /// A bearer token that may lock any name.
    fn locker(&self, name: &str) -> String {
        self.create(&grant(name, &[], &[Right::Lock]))
    }

    async fn serve(&self, configure: impl FnOnce(&mut Config)) -> Service {
        Service::with(|config| {
            config.tokens = Some(self.path.clone());
            record_log(config);
            configure(config);
        })
        .await
    }

    /// The error's message, with a fixed name for the directory.
    fn message<T: std::fmt::Debug>(&self, result: leasehold::Result<T>) -> String {
        result.unwrap_err().to_string().replace(self.directory.path().to_str().unwrap(), "DIR")
    }
}

fn client(service: &Service, secret: &str) -> Http {
    let mut http = service.http.clone();
    http.bearer = Some(secret.into());
    http
}
