//! A process's connections to the engines. They add connecting and the setting to the [simulated engine](SimEngine).

use std::fmt;
use std::future::pending;
use std::sync::{Arc, Mutex};

use leasehold_core::ListingHandle;
use leasehold_core::engine::{Left, Swap};
use leasehold_core::kit::Work;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Engine, EngineInfo, Error, ErrorKind, Leave, Outcome, Page, Query, Reply, Result};
use leasehold_tiers::Connector;
use tokio::sync::oneshot;

use super::fleet::Fleet;
use super::migration::ENGINES;
use super::{Mistake, nemesis};
use crate::executor::{NodeId, nanos};
use crate::network::engine::SimEngine;
use crate::network::server::Server;
use crate::trace::{Event, Speaker};

/// An engine's server side.
pub(super) struct Store {
    pub(super) server: Server,
    pub(super) setting: Mutex<Option<String>>,
}

/// One process of a node.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) fleet: Arc<Fleet>,
    pub(super) node: NodeId,
    pub(super) life: u32,
}

impl Process {
    /// The destructors of a killed process run, but must send nothing.
    fn is_dead(&self) -> bool {
        self.fleet.state().nodes[self.node].life != self.life
    }

    /// Sends a request that `apply` executes at the server. The network may delay, lose or repeat it, or lose its reply.
    fn request<T: Send + 'static>(&self, apply: impl Fn() -> T + Clone + Send + 'static) -> Work<Result<T>> {
        let (executor, faults) = (self.fleet.executor.clone(), &self.fleet.plan.faults);
        let now = executor.now();
        let fate = faults.fate(now, &mut self.fleet.state().dice);
        let (sender, receiver) = oneshot::channel();
        if let Some(delay) = fate.duplicate {
            let apply = apply.clone();
            executor.at(now + nanos(delay), move || drop(apply()));
        }
        if let Some(delay) = fate.request {
            let server = executor.clone();
            executor.at(now + nanos(delay), move || {
                let reply = apply();
                if let Some(delay) = fate.reply {
                    server.at(server.now() + nanos(delay), move || drop(sender.send(reply)));
                }
            });
        }
        let timeout = fate.timeout.map_or(faults.until, |span| now + nanos(span));
        Box::pin(async move {
            tokio::select! {
                biased;
                Ok(reply) = receiver => Ok(reply),
                () = executor.sleep_until(timeout) => {
                    Err(Error::new(ErrorKind::Unavailable, "request", "no answer in time").with_outcome(Outcome::Unknown))
                }
            }
        })
    }
}

impl Connector for Process {
    fn describe(&self, _url: &str) -> Result<EngineInfo> {
        Ok(self.fleet.plan.info.clone())
    }

    fn open(&self, url: &str) -> Work<Result<Arc<dyn Engine>>> {
        let store = ENGINES.iter().position(|name| *name == url).expect("the URL is an engine's name");
        let (process, handshake) = (self.clone(), self.request(|| ()));
        Box::pin(async move {
            handshake.await?;
            let Self { fleet, node, life } = &process;
            let inner =
                SimEngine::new(fleet.plan.info.clone(), fleet.stores[store].server.clone(), *node, *life);
            Ok(Arc::new(Connection { process, store, inner }) as _)
        })
    }

    fn spawn(&self, work: Work<()>) {
        if !self.is_dead() {
            self.fleet.executor.spawn(self.node, work);
        }
    }
}

struct Connection {
    process: Process,
    store: usize,
    inner: SimEngine,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Connection").field(&ENGINES[self.store]).finish()
    }
}

impl Wrapper for Connection {
    fn inner(&self) -> &dyn Engine {
        &self.inner
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        if self.process.is_dead() { Reply::later(pending()) } else { self.inner.leave(claims) }
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        if self.process.fleet.mistake == Some(Mistake::SkipBothUndetected) {
            return self.process.request(Page::default);
        }
        self.inner.inspect(query, handle)
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        let (fleet, node, store) = (Arc::clone(&self.process.fleet), self.process.node, self.store);
        if change.is_some() {
            nemesis::disturb_cut_over(&fleet, node);
        }
        self.process.request(move || {
            let mut setting = fleet.stores[store].setting.lock().unpoisoned();
            if let Some(change) = change.as_ref().filter(|change| change.expected == *setting) {
                let text = format!("stores in {}: {}", ENGINES[store], change.new);
                fleet.trace(&Event::Says(Speaker::Client(node), text));
                *setting = Some(change.new.clone());
            }
            setting.clone()
        })
    }
}
