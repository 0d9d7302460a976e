//! The connections that unpickled copies of a client share.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex, Weak};

use leasehold_binding::Unpoisoned;
use leasehold_binding::process::PerProcess;
use leasehold_binding::{Connection, Settings};

/// How many connections stay open for later copies, because a worker drops its copy after each task.
const RECENT_MAX: usize = 8;

/// The tokens of the `memory:` clients that this process has created and pickled.
static PICKLED: PerProcess<Mutex<HashSet<u64>>> = PerProcess::empty();

pub(crate) fn note_pickled(token: u64) {
    PICKLED.get_or_init(Mutex::default).lock().unpoisoned().insert(token);
}

pub(crate) fn was_pickled_here(token: u64) -> bool {
    PICKLED.get().is_some_and(|tokens| tokens.lock().unpoisoned().contains(&token))
}

/// All that distinguishes one connection from another.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct Key(String, Option<std::time::Duration>, Option<String>, bool, Option<u64>);

impl Key {
    /// `token` identifies the original client, if the settings do not.
    pub(crate) fn new(settings: &Settings, token: Option<u64>) -> Self {
        Self(settings.url.clone(), settings.ttl, settings.owner.clone(), settings.needs_correctness, token)
    }
}

#[derive(Default)]
pub(crate) struct Shared {
    connections: HashMap<Key, Weak<Connection>>,
    recent: VecDeque<Arc<Connection>>,
}

impl Shared {
    /// Returns the connection for `key`, and opens it if there is none. With `stays`, it outlasts its clients.
    pub(crate) fn get(
        &mut self,
        key: Key,
        stays: bool,
        open: impl FnOnce() -> Arc<Connection>,
    ) -> Arc<Connection> {
        if let Some(known) =
            self.connections.get(&key).and_then(Weak::upgrade).filter(|known| known.is_usable())
        {
            return known;
        }
        let connection = open();
        if stays {
            self.recent.retain(|each| each.is_usable());
            self.recent.push_front(Arc::clone(&connection));
            self.recent.truncate(RECENT_MAX);
        }
        self.connections.retain(|_, each| each.strong_count() > 0);
        self.connections.insert(key, Arc::downgrade(&connection));
        connection
    }

    /// Gives up the connections that only wait for later copies.
    pub(crate) fn take_recent(&mut self) -> Vec<Arc<Connection>> {
        self.recent.drain(..).collect()
    }

    /// Returns true if nothing else uses the connection. No copy finds it after that.
    pub(crate) fn withdraw(&mut self, connection: &Arc<Connection>) -> bool {
        let is_last = Arc::strong_count(connection) == 1;
        self.connections.retain(|_, each| !is_last || each.as_ptr() != Arc::as_ptr(connection));
        is_last
    }
}
