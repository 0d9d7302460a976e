//! The dashboard's table of locks and pools, and the details of one.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use leasehold::remote::wire::Problem;
use leasehold::{ClaimView, Name, Query, QueueView, ReservationView};
use leasehold_core::kit::listing::census::{self, PoolQueue, WAITERS_LISTED};
use serde::Serialize;

use super::claims::{Claim, Read};
use super::overview::{Filter, Sort};
use super::paging::{Page, page};
use crate::access::Principal;
use crate::service::Service;
use crate::state::history::Observation;
use crate::state::load::FULL_READ;
use crate::tokens::right::Right;

/// The details list at most this many holders, waiters and members.
const DETAILS_MAX: usize = 200;

#[derive(Serialize)]
pub(super) struct Table {
    /// The totals over all locks under the prefix, on every page.
    totals: Totals,
    locks: Vec<Lock>,
    page: Page,
}

/// A pool that has waiters counts as contended, but not as a lock.
#[derive(Default, Serialize)]
struct Totals {
    locks: usize,
    holders: usize,
    waiters: usize,
    contended: usize,
}

/// What is in use under one name. It can be both a lock and a pool.
#[derive(Default, Serialize)]
pub(super) struct Details {
    lock: Option<Lock>,
    /// The error message, if the state of the lock could not be read.
    lock_error: Option<String>,
    /// Null unless callers wait for any member, because nothing else tells a pool from other locks with a common prefix.
    pool: Option<Lock>,
    /// The first of the held locks under this name. They are left out if only an ordinary lock of this name is in use.
    members: Vec<Lock>,
    member_count: usize,
    /// The pool above this name, if it has waiters.
    member_of: Option<Name>,
}

/// A lock or pool with its first claims, and figures about all of them.
#[derive(Default, Serialize)]
struct Lock {
    name: String,
    is_pool: bool,
    capacity: u32,
    holders: Vec<Claim>,
    waiters: Vec<Claim>,
    /// For a pool, the number of its members in use.
    holder_count: usize,
    waiter_count: usize,
    may_have_more_waiters: bool,
    weight_held: u64,
}

enum Row<'a> {
    Lock(&'a QueueView),
    Pool(&'a PoolQueue),
}

/// An observation, as one principal sees it.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) service: &'a Arc<Service>,
    pub(super) principal: &'a Principal,
    pub(super) observation: &'a Observation,
}

impl View<'_> {
    pub(super) fn table(&self, filter: &Filter, wanted: &dyn Fn(&Name) -> bool) -> Table {
        let (mut totals, mut rows) = (Totals::default(), Vec::new());
        let pools = self.observation.snapshot.census.pools(wanted);
        for queue in self.observation.queues().filter(|queue| wanted(&queue.name)) {
            totals.locks += 1;
            totals.holders += queue.claims.iter().filter(|claim| claim.is_held()).count();
            rows.push((&queue.name, self.observation.waiters(queue), Row::Lock(queue)));
        }
        rows.extend(pools.iter().map(|pool| (&pool.name, pool.waiters.len(), Row::Pool(pool))));
        totals.waiters = rows.iter().map(|(_, waiters, _)| waiters).sum();
        totals.contended = rows.iter().filter(|(_, waiters, _)| *waiters > 0).count();
        rows.retain(|(_, waiters, _)| *waiters > 0 || !filter.contended);
        rows.sort_by_key(|&(name, waiters, _)| {
            (Reverse(if filter.sort == Sort::Name { 0 } else { waiters }), name)
        });
        let (shown, page) = page(&rows, filter.skip);
        let describe = |(.., row): &(_, _, Row<'_>)| match row {
            Row::Lock(queue) => self.listed(queue, 1, 0),
            Row::Pool(pool) => self.pool(pool.name.as_str(), &pool.waiters, 0),
        };
        Table { totals, locks: shown.iter().map(describe).collect(), page }
    }

    pub(super) async fn details(&self, name: &str) -> Details {
        if name.is_empty() {
            return Details::default();
        }
        let pools = self.observation.snapshot.census.pools(|member| self.principal.covers(member.as_str()));
        let pool = pools.iter().find(|pool| pool.name.as_str() == name);
        let pool = pool.map(|pool| self.pool(name, &pool.waiters, DETAILS_MAX));
        let is_above = |pool: &&PoolQueue| {
            name.strip_prefix(pool.name.as_str()).is_some_and(|rest| rest.starts_with('/'))
        };
        // Routes and access rights may cover only the members of a pool, so its own name is no cause for an error.
        let lock = self.open(name).await.or_else(|error| if pool.is_some() { Ok(None) } else { Err(error) });
        let has_members = pool.is_some() || !matches!(lock, Ok(Some(_)));
        let members: Vec<_> = self.members(name).take_while(|_| has_members).collect();
        Details {
            lock_error: lock.as_ref().err().cloned(),
            lock: lock.unwrap_or_default(),
            pool,
            members: members.iter().take(DETAILS_MAX).map(|member| self.listed(member, 1, 0)).collect(),
            member_count: members.len(),
            member_of: pools.iter().rfind(is_above).map(|pool| pool.name.clone()),
        }
    }

    /// The details of one lock. This reads it from the engine if the snapshot lacks it, because the snapshot can be old. It also
    /// does if the snapshot is truncated, because a reservation's worker may then be missing.
    async fn open(&self, name: &str) -> Result<Option<Lock>, String> {
        let Self { service, principal, observation } = self;
        if !principal.covers(name) {
            return Err("your bearer token does not cover this name".into());
        }
        let listed = observation.queues().find(|queue| queue.name.as_str() == name);
        if let Some(queue) = listed.filter(|_| !observation.snapshot.truncated) {
            return Ok(Some(self.listed(queue, DETAILS_MAX, DETAILS_MAX)));
        }
        let name = service.check_name(principal, Right::Read, name).map_err(|problem| problem.detail)?;
        let turn = service
            .read_turn(&principal.name, Some(&name), FULL_READ)
            .await
            .map_err(|problem| problem.detail)?;
        let (read, service) = (Read::new(service, Duration::ZERO), Arc::clone(service));
        let began = read.began();
        let reads = async move {
            let Some(queue) = service.inspect(Query::exactly(&name)).await?.queue(&name) else {
                return Ok(None);
            };
            let reservations =
                census::read_reservations(&queue, began, |query| service.inspect(query)).await?;
            Ok::<_, Problem>(Some((queue, reservations)))
        };
        let (found, _turn) = turn.run(reads).await.map_err(|problem| problem.detail)?;
        let Some((queue, reservations)) = found.map_err(|problem| problem.detail)? else { return Ok(None) };
        let reservation =
            |claim: &ClaimView| reservations.iter().find(|view| Some(view.token) == claim.token).cloned();
        Ok(Some(self.lock(read, &queue, reservation, DETAILS_MAX, DETAILS_MAX)))
    }

    /// The read that has made the snapshot.
    fn scan(&self) -> Read<'_> {
        Read::new(self.service, self.service.env.now().since(self.observation.snapshot.began))
    }

    fn members(&self, pool: &str) -> impl Iterator<Item = &QueueView> {
        let members = census::members(&self.observation.snapshot.queues, pool);
        members.filter(|member| self.principal.covers(member.name.as_str()))
    }

    /// A lock of the snapshot.
    fn listed(&self, queue: &QueueView, holders_max: usize, waiters_max: usize) -> Lock {
        let (queues, scan) = (&self.observation.snapshot.queues, self.scan());
        let reservation = |claim: &ClaimView| census::reservation(queues, queue, claim, scan.began());
        self.lock(scan, queue, reservation, holders_max, waiters_max)
    }

    fn lock(
        &self,
        read: Read<'_>,
        queue: &QueueView,
        reservation: impl Fn(&ClaimView) -> Option<ReservationView>,
        holders_max: usize,
        waiters_max: usize,
    ) -> Lock {
        let Self { service, observation, .. } = self;
        let census = &observation.snapshot.census;
        let is_standby = census.is_standby(&queue.name);
        let holders = || queue.claims.iter().filter(|claim| claim.is_held());
        let backlog = if waiters_max > 0 {
            service.waiters.backlog(&queue.name, service.env.now())
        } else {
            Vec::new()
        };
        let queued = census.waiters(queue).map(|claim| read.waiter(claim));
        let backlog = backlog.iter().map(|claim| Read::new(service, Duration::ZERO).waiter(claim));
        let holder = |claim| read.holder(&queue.name, claim, is_standby, reservation(claim));
        Lock {
            name: queue.name.to_string(),
            is_pool: false,
            capacity: queue.capacity,
            holders: holders().take(holders_max).map(holder).collect(),
            waiters: queued.chain(backlog).take(waiters_max).collect(),
            holder_count: holders().count(),
            waiter_count: observation.waiters(queue),
            may_have_more_waiters: census.waiters(queue).count() >= WAITERS_LISTED
                || service.target(&queue.name).is_ok_and(|target| target.info().own_queues),
            weight_held: holders().map(|claim| u64::from(claim.weight)).sum(),
        }
    }

    fn pool(&self, name: &str, waiters: &[ClaimView], waiters_max: usize) -> Lock {
        Lock {
            name: name.into(),
            is_pool: true,
            waiters: waiters.iter().take(waiters_max).map(|claim| self.scan().waiter(claim)).collect(),
            holder_count: self.members(name).count(),
            waiter_count: waiters.len(),
            may_have_more_waiters: waiters.len() >= WAITERS_LISTED,
            ..Lock::default()
        }
    }
}
