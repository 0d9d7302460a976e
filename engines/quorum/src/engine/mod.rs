//! The public engine, which forwards each request to the module that implements it.
//!
//! `info` derives the quorum's guarantees from those of its nodes, and `sequential` wraps the nodes for
//! `Order::OneByOne`.

pub(crate) mod info;
mod sequential;

use std::fmt;
use std::sync::Arc;

use futures_util::future::join_all;
use futures_util::stream::select_all;
use leasehold_core::engine::{Alarms, Hints, Left, Lifeline, ListingHandle, Page, Query, Standing};
use leasehold_core::examine::Finding;
use leasehold_core::kit::Work;
use leasehold_core::{
    Batch, Claim, ClaimRef, Engine, EngineInfo, Env, Error, ErrorKind, Leave, Refresh, Reply, Result,
};

use crate::config::{self, Config, Order};
use crate::engine::sequential::Sequential;
use crate::queue::cleanup::Tail;
use crate::state::node::Node;
use crate::state::shared::Shared;

/// An engine that holds each lock on a majority of independent engines. Clones are cheap and share their state.
#[derive(Clone)]
pub struct Quorum {
    guard: Arc<ShutdownGuard>,
}

/// Tells the cleanup task when the last clone is dropped.
struct ShutdownGuard {
    shared: Arc<Shared>,
}

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        self.shared.leftovers.close();
    }
}

impl fmt::Debug for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels: Vec<&str> = self.shared().nodes.iter().map(|node| &*node.label).collect();
        f.debug_struct("Quorum").field("nodes", &labels).finish_non_exhaustive()
    }
}

impl Quorum {
    /// Creates a quorum of these nodes, each with a label for messages. Also returns the background cleanup task, which
    /// the caller must run to completion. All processes must list the same nodes in the same order.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] for fewer than 3 or more than [`NODES_MAX`](crate::NODES_MAX) nodes, or if one is
    /// listed twice; [`ErrorKind::Unsupported`] if a node's engine does not accept proposed tokens.
    pub fn new(nodes: Vec<(String, Arc<dyn Engine>)>, config: Config, env: Env) -> Result<(Self, Tail)> {
        let warnings = config::check(&nodes)?;
        let in_order = |engine| match config.order {
            Order::Together => engine,
            Order::OneByOne => Arc::new(Sequential(engine)),
        };
        let nodes: Vec<Node> =
            nodes.into_iter().map(|(label, engine)| Node::new(label, in_order(engine))).collect();
        let mut info = info::of(&nodes);
        info.warn(config.warnings.iter().cloned().chain(warnings));
        let shared = Arc::new(Shared::new(nodes, info, env, config));
        let tail = Tail { shared: Arc::clone(&shared) };
        Ok((Self { guard: Arc::new(ShutdownGuard { shared }) }, tail))
    }

    /// Creates a quorum, and spawns its cleanup task on the current tokio runtime.
    ///
    /// # Errors
    /// As [`new`](Self::new); and [`ErrorKind::InvalidInput`] outside a tokio runtime.
    pub fn spawn(nodes: Vec<(String, Arc<dyn Engine>)>, config: Config, env: Env) -> Result<Self> {
        let runtime = tokio::runtime::Handle::try_current().map_err(|e| {
            Error::new(
                ErrorKind::InvalidInput,
                "connect",
                "a quorum needs a tokio runtime; connect inside one",
            )
            .with_source(e)
        })?;
        let (quorum, tail) = Self::new(nodes, config, env)?;
        runtime.spawn(tail.run());
        Ok(quorum)
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.guard.shared
    }
}

impl Engine for Quorum {
    fn info(&self) -> &EngineInfo {
        &self.shared().info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        let shared = Arc::clone(self.shared());
        if let [claim] = claims {
            let claim = claim.clone();
            return Reply::later(async move { Batch::from_iter([shared.join(&claim).await]) });
        }
        // The claims run concurrently. They are first polled, and therefore sent, in order.
        let claims: Batch<Claim> = claims.into();
        Reply::later(async move { join_all(claims.iter().map(|claim| shared.join(claim))).await.into() })
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        let (shared, claims) = (Arc::clone(self.shared()), Batch::from(claims));
        Reply::later(async move { join_all(claims.iter().map(|claim| shared.try_claim(claim))).await.into() })
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        let (shared, claims) = (Arc::clone(self.shared()), Batch::from(claims));
        Reply::later(async move { shared.refresh(&claims).await })
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        let (shared, claims) = (Arc::clone(self.shared()), Batch::from(claims));
        Reply::later(async move { shared.leave(&claims).await })
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        self.shared().watch(claim)
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        let (shared, handle) = (Arc::clone(self.shared()), handle.cloned());
        Box::pin(async move { shared.view(query, handle.as_ref()).await })
    }

    fn alarms(&self) -> Alarms {
        Box::pin(select_all(self.shared().nodes.iter().map(|node| node.engine.alarms())))
    }

    fn lifeline(&self) -> Option<Lifeline<'_>> {
        // A lifeline is an open file that keeps a process's claims from being released as crashed. A quorum has none,
        // because an engine can return only one, and each node could have its own.
        None
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let shared = Arc::clone(self.shared());
        Box::pin(async move { Ok(shared.examine().await) })
    }

    leasehold_core::without! {
        times_left, gone_reason, explain_busy, name_warning, router, setting, jobs, close_files
    }
}
