//! A test connector for memory engines that makes one chosen request stall or fail.

use std::sync::Arc;
use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::SeqCst;

use leasehold_core::engine::Swap;
use leasehold_core::job::{Call, JobStore, Records};
use leasehold_core::kit::Work;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{Engine, EngineInfo, Error, ErrorKind, ListingHandle, Memory, Name, Query, Result};
use tokio::sync::Notify;

use crate::Connector;
use crate::tests::Servers;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Fault {
    Stall,
    Fail,
}

/// Counts the requests for job records and the writes of settings, and injects the fault when `countdown` reaches zero.
struct Gate {
    fault: Fault,
    /// How many requests precede the fault.
    countdown: AtomicIsize,
    stalled: Notify,
    resumed: Notify,
}

impl Gate {
    async fn pass(&self) -> Result<()> {
        if self.countdown.fetch_sub(1, SeqCst) != 0 {
            return Ok(());
        }
        if self.fault == Fault::Fail {
            return Err(Error::new(ErrorKind::Unavailable, "job", "injected"));
        }
        self.stalled.notify_one();
        self.resumed.notified().await;
        Ok(())
    }
}

#[derive(Clone)]
pub(super) struct Process {
    servers: Arc<Servers>,
    gate: Arc<Gate>,
    /// The URL of an engine without job records.
    pub(super) without_jobs: &'static str,
}

impl Process {
    pub(super) fn new(servers: &Arc<Servers>, fault: Fault) -> Self {
        let gate = Gate { fault, countdown: (-1).into(), stalled: Notify::new(), resumed: Notify::new() };
        Self { servers: Arc::clone(servers), gate: Arc::new(gate), without_jobs: "" }
    }

    /// Runs `work`, and injects the fault into its `nth` request. `meanwhile` runs while that request is stalled, or after
    /// `work` if no request stalls. Returns whether `work` sent enough requests to reach the fault.
    pub(super) async fn inject_fault(
        &self,
        nth: isize,
        work: impl Future<Output = ()>,
        meanwhile: impl Future<Output = ()>,
    ) -> bool {
        let gate = &self.gate;
        gate.countdown.store(nth, SeqCst);
        let work = async {
            work.await;
            gate.stalled.notify_one();
        };
        let meanwhile = async {
            gate.stalled.notified().await;
            meanwhile.await;
            gate.resumed.notify_one();
        };
        tokio::join!(Box::pin(work), Box::pin(meanwhile));
        gate.countdown.swap(-1, SeqCst) < 0
    }
}

impl Connector for Process {
    fn describe(&self, url: &str) -> Result<EngineInfo> {
        self.servers.describe(url)
    }

    fn open(&self, url: &str) -> Work<Result<Arc<dyn Engine>>> {
        let (memory, gate) = (self.servers.get(url), || Arc::clone(&self.gate));
        let jobs = memory.jobs().filter(|_| url != self.without_jobs);
        let jobs = jobs.map(|inner| Arc::new(Gated { inner, gate: gate() }) as Arc<dyn JobStore>);
        let engine: Arc<dyn Engine> = Arc::new(Gated { inner: (memory, jobs), gate: gate() });
        Box::pin(std::future::ready(Ok(engine)))
    }
}

struct Gated<T> {
    inner: T,
    gate: Arc<Gate>,
}

impl<T> std::fmt::Debug for Gated<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Gated")
    }
}

impl JobStore for Gated<Arc<dyn JobStore>> {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(async move {
            self.gate.pass().await?;
            self.inner.read(name).await
        })
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(async move {
            self.gate.pass().await?;
            self.inner.swap(name, expected, new).await
        })
    }

    /// Keeps all records for the later pages, as an engine without an order does.
    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> Call<'a, Records> {
        Box::pin(Records::kept_page(handle, query, async move {
            self.gate.pass().await?;
            Ok(self.inner.list(&Query { limit: usize::MAX, ..query.clone() }, None).await?.records)
        }))
    }

    leasehold_core::without!(warning);
}

impl Wrapper for Gated<(Memory, Option<Arc<dyn JobStore>>)> {
    fn inner(&self) -> &dyn Engine {
        &self.inner.0
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        let (memory, gate) = (self.inner.0.clone(), Arc::clone(&self.gate));
        Box::pin(async move {
            if change.is_some() {
                gate.pass().await?;
            }
            memory.setting(change).await
        })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        self.inner.1.clone()
    }
}
