//! Waits for *turns*: the permits that limit how many reads, batches and reports run at once. A *report* is a scrape of the
//! metrics, or an overview for the dashboard.

use std::sync::Arc;
use std::time::Duration;

use leasehold::remote::wire::{Code, Problem};
use leasehold::{Name, Page, Query};

use super::{ENGINE_TIMEOUT, Service, Verb};
use crate::state::turns::{Turn, Turns};

/// As long as one listing of jobs may take.
const JOB_LISTING_WAIT: Duration = Duration::from_secs(60);

impl Service {
    /// Waits for a turn, and reads one lock. If that lock is free, the page may contain the next lock in name order instead.
    pub(crate) async fn read_lock(
        self: &Arc<Self>,
        principal: &Arc<str>,
        name: &Name,
        weight: u32,
    ) -> Result<(Page, Turn), Problem> {
        let turn = self.read_turn(principal, Some(name), weight).await?;
        let (service, query) = (Arc::clone(self), Query::exactly(name));
        let (page, turn) = turn.run(async move { service.inspect(query).await }).await?;
        Ok((page?, turn))
    }

    /// Waits for a turn to read one lock, or to list locks if there is no name.
    pub(crate) async fn read_turn(
        &self,
        principal: &Arc<str>,
        name: Option<&Name>,
        weight: u32,
    ) -> Result<Turn, Problem> {
        let lane = self.lane_of(name).unwrap_or(self.load.reads.len() - 1);
        self.await_turn(&self.load.reads[lane], principal, weight, ENGINE_TIMEOUT).await
    }

    pub(crate) async fn job_listing_turn(&self, principal: &Arc<str>) -> Result<Turn, Problem> {
        self.await_turn(&self.load.job_listings, principal, 1, JOB_LISTING_WAIT).await
    }

    pub(crate) async fn report_turn(&self, principal: &Arc<str>) -> Result<Turn, Problem> {
        self.await_turn(&self.load.reports, principal, 1, ENGINE_TIMEOUT).await
    }

    /// A timeout is answered with 429 and not 503, because a 503 may make a proxy take the replica out of service.
    async fn await_turn(
        &self,
        turns: &Turns,
        principal: &Arc<str>,
        weight: u32,
        timeout: Duration,
    ) -> Result<Turn, Problem> {
        let turn = self.env.clock.in_time(self.env.now() + timeout, turns.take(principal, weight)).await;
        turn.ok_or_else(|| {
            let detail = format!(
                "`{principal}` has waited too long behind other reads, which are many, slow or not received by their clients; \
                 retry later, or raise `--max-connections`"
            );
            Problem::new(Code::Limit, detail)
        })
    }

    /// Waits until a batch for these names may be sent. An empty batch needs no turn.
    pub(crate) async fn batch_turn(
        &self,
        principal: &Arc<str>,
        verb: Verb,
        names: Vec<&Name>,
    ) -> Result<Option<Turn>, Problem> {
        let Some(lane) = names.first().and_then(|first| self.load.batches.get(self.lane_of(Some(first))?))
        else {
            return Ok(None);
        };
        let turn = lane[usize::from(verb != Verb::Join)].take(principal, names.len() as u32);
        let turn = self.env.clock.in_time(self.env.now() + ENGINE_TIMEOUT, turn).await;
        turn.map(Some).ok_or_else(|| {
            Problem::new(
                Code::Unavailable,
                "the engine has not answered earlier batches in time; repeat the request",
            )
        })
    }

    /// The index of the name's *lane*, the set of lock names that depend on the same servers. Returns `None` if the service has
    /// routes, and the name is absent or matches none of them.
    pub(crate) fn lane_of(&self, name: Option<&Name>) -> Option<usize> {
        self.engine.router().map_or(Some(0), |router| Some(router.route(name?).ok()?.lane))
    }
}
