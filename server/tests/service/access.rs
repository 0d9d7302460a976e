//! Bearer tokens, TLS and connections. The tests use a runtime with one thread, so the service runs only while a test awaits.

mod connections;
mod file;
mod hang_ups;
mod isolation;
mod local;
mod raw;
mod reservations;
mod rights;
mod settings;
mod tls;
mod visibility;

use std::cell::RefCell;

use leasehold_server::{Config, Right};

use crate::support::{Service, eventually};
use crate::tokens::{TokensFile, grant};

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

impl TokensFile {
    /// A bearer token that may lock any name.
    fn locker(&self, name: &str) -> String {
        self.grant(name, &[], &[Right::Lock])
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
