//! The limits on work and memory, for each principal and in total. Renewals and releases may wait, but are never refused for load.

use std::sync::{Arc, Mutex};

use hashbrown::HashMap;
use leasehold::remote::wire::{Code, Problem};
use leasehold_core::sync::Unpoisoned;

use super::turns::Turns;
use crate::access::Access;
use crate::config::Limits;

/// The limits on costly work grow with the limit on connections. For each `CONNECTIONS_PER_TURN` allowed connections, a principal
/// may have in progress one large read, one scrape or dashboard overview, and 2 MiB of large request bodies.
const CONNECTIONS_PER_TURN: usize = 8192;
const TURNS_MIN: usize = 2;

/// How much of the limit on concurrent reads a read uses if its result may be large. A read that is usually small has weight 1.
pub(crate) const FULL_READ: u32 = 8;

/// The maximum number of claims that one principal may have in flight in batches, for each entry of `Load::batches`. It is
/// limited because other requests queue behind these claims at the engine.
const BATCHED_CLAIMS: usize = 512;

/// A principal's new request is rejected if the principal already has this many open requests for each request that the service
/// could still admit. That leaves room for the other principals.
const OWN_PER_FREE: usize = 3;

pub(crate) struct Load {
    principal_max: usize,
    total_max: usize,
    /// Whether there can be more than one principal.
    is_shared: bool,
    open: Mutex<Open>,
    /// *Turns* (weighted permits) for large request bodies. A body's weight is its size in bytes.
    pub(crate) bodies: Turns,
    /// Turns for *reports*: scrapes of the metrics, and the dashboard's overviews.
    pub(crate) reports: Turns,
    /// Turns for reads, one entry for each *lane* (a set of lock names that depend on the same servers), so that an engine that
    /// hangs delays no other engine. If the service has routes, listings use an extra entry at the end.
    pub(crate) reads: Vec<Turns>,
    /// Turns for listings of jobs, which can take so long that other reads must not wait for them.
    pub(crate) job_listings: Turns,
    /// Turns for the claims in batches. Each lane has one limit for joins and another for refreshes and leaves, which must not
    /// wait behind joins.
    pub(crate) batches: Vec<[Turns; 2]>,
}

#[derive(Default)]
struct Open {
    total: usize,
    by_principal: HashMap<Arc<str>, usize>,
}

/// An open request. It counts towards the limits until this value is dropped.
pub(crate) struct Admitted<'a> {
    load: &'a Load,
    principal: &'a str,
}

impl Load {
    pub(crate) fn new(limits: &Limits, access: &Access, lanes: usize) -> Self {
        let turns = (limits.connections / CONNECTIONS_PER_TURN).max(TURNS_MIN);
        Self {
            principal_max: limits.polls,
            total_max: limits.connections - limits.connections.div_ceil(4),
            is_shared: matches!(access, Access::Tokens(_)),
            open: Mutex::default(),
            bodies: Turns::new(turns.saturating_mul(2 << 20)),
            reports: Turns::new(turns),
            reads: (0..=lanes).map(|_| Turns::new(turns * FULL_READ as usize)).collect(),
            job_listings: Turns::new(turns),
            batches: (0..lanes).map(|_| [BATCHED_CLAIMS; 2].map(Turns::new)).collect(),
        }
    }

    /// Counts a new open request, or rejects it if a limit has been reached.
    pub(crate) fn admit<'a>(&'a self, principal: &'a Arc<str>) -> Result<Admitted<'a>, Problem> {
        let Open { total, by_principal } = &mut *self.open.lock().unpoisoned();
        let own = by_principal.entry(Arc::clone(principal)).or_default();
        let detail = if *own >= self.principal_max {
            format!(
                "`{principal}` has {own} open requests, which is the limit; retry later, or raise `--max-polls`"
            )
        } else if *total >= self.total_max {
            format!(
                "the service has {total} open requests, which is the limit; retry later, or raise `--max-connections`"
            )
        } else if self.is_shared && *own / OWN_PER_FREE >= self.total_max - *total {
            format!(
                "`{principal}` has {own} open requests, and the rest are kept for other principals; retry later, or raise \
                 `--max-connections`"
            )
        } else {
            *own += 1;
            *total += 1;
            return Ok(Admitted { load: self, principal });
        };
        Err(Problem::new(Code::Limit, detail))
    }

    /// The number of open requests that currently count towards the limits.
    pub(crate) fn open(&self) -> usize {
        self.open.lock().unpoisoned().total
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let open = &mut *self.load.open.lock().unpoisoned();
        open.total -= 1;
        if let Some(own) = open.by_principal.get_mut(self.principal) {
            *own -= 1;
        }
    }
}
