//! Runs a batch of requests in one transaction: loads their queues, applies the requests with
//! [`leasehold_core::ledger::Queue`], which decides the grants, and writes the changes.
//!
//! SQLite allows one write transaction at a time. The cache is validated and the clock is read inside that transaction,
//! so each grant takes all earlier grants and renewals into account. Responses and notifications are returned only
//! after the commit. A transaction is rolled back if it would issue a token above the *ceiling*, the highest token that
//! has been reserved on the disk. So is one that answers for a reservation, unless its commit would be flushed.

use hashbrown::HashMap;
use leasehold_core::claim::{Leave, Manner, Refresh};
use leasehold_core::engine::Left;
use leasehold_core::ledger::{Entry, HandOver, Queue};
use leasehold_core::{Batch, Claim, ClaimId, Error, Mint, Moment, Name, Outcome, Result, Standing};
use std::time::Duration;

use crate::connection::boot;
use crate::connection::context::Context;
use crate::connection::pause::{self, Gaps};
use crate::connection::peers::LivenessCache;
use crate::connection::store::{Store, TOKEN_RESERVATION};
use crate::error;
use crate::queue::stored::{Notification, StoredQueue};

/// The longest poll interval of a claim that waits behind a claim of another process. The waiter must poll because it
/// gets no notification if that process crashes.
const LIVENESS_POLL_INTERVAL: Duration = Duration::from_millis(400);
/// The cache is cleared when it has more queues than this.
const CACHED_QUEUES_MAX: usize = 4096;

/// One caller's request.
#[derive(Debug)]
pub(crate) enum Op {
    Join(Batch<Claim>),
    Try(Batch<Claim>),
    Refresh(Batch<Refresh>),
    Leave(Batch<Leave>),
}

/// The response to an [`Op`], with one result for each claim.
#[derive(Debug)]
pub(crate) enum Response {
    Standings(Batch<Result<Standing>>),
    Left(Batch<Result<Left>>),
}

impl Op {
    /// A response that fails every claim of the request with the error `why`.
    pub(crate) fn fail(&self, why: &Error) -> Response {
        match self {
            Self::Join(claims) | Self::Try(claims) => {
                Response::Standings(claims.iter().map(|_| Err(why.clone())).collect())
            }
            Self::Refresh(claims) => Response::Standings(claims.iter().map(|_| Err(why.clone())).collect()),
            Self::Leave(claims) => Response::Left(claims.iter().map(|_| Err(why.clone())).collect()),
        }
    }
}

impl Response {
    fn is_refusal(&self) -> bool {
        matches!(self, Self::Standings(all) if all.iter().all(|standing| matches!(standing, Ok(Standing::Refused(_)))))
    }
}

/// The result of a committed transaction.
#[derive(Debug)]
pub(crate) struct Commit {
    pub responses: Vec<Response>,
    pub grants: Vec<Notification>,
    /// Whether less than half of the reserved tokens are left, in which case maintenance should reserve more.
    pub tokens_low: bool,
}

/// Why a transaction failed.
#[derive(Debug)]
pub(crate) enum BatchError {
    /// The transaction needed tokens up to this value, more than are reserved, and was rolled back. The caller must
    /// reserve them and retry.
    OutOfTokens(u64),
    /// The transaction concerns a reservation, and was rolled back. The caller must turn on the flushing of commits, which
    /// SQLite does not allow within a transaction, and retry.
    NeedsFlush,
    Failed(Error),
}

/// An open database, with a cache that is valid until another connection commits.
#[derive(Debug)]
pub(crate) struct Database {
    pub store: Store,
    queues: HashMap<Name, StoredQueue>,
    /// The `PRAGMA data_version` for which `queues`, `last_token`, `ceiling` and `gaps` are valid. `None` invalidates them.
    version: Option<i64>,
    last_token: u64,
    ceiling: u64,
    gaps: Gaps,
    pub liveness: LivenessCache,
    /// This engine's peer id. It is 0 in service mode, where claims outlive the process.
    own_id: i64,
}

/// The state of one running transaction. Requests change the cached queues, and `write` then stores the changes.
struct Transaction<'a> {
    store: &'a Store,
    queues: &'a mut HashMap<Name, StoredQueue>,
    gaps: &'a mut Gaps,
    liveness: &'a mut LivenessCache,
    context: &'a Context,
    own_id: i64,
    now: Moment,
    mint: Mint,
    handoffs: Vec<HandOver>,
    /// The locks whose queues may have changed.
    touched: Vec<Name>,
    /// Whether a request was for a reservation that holds its lock, or has held it until now.
    must_flush: bool,
}

impl Database {
    pub(crate) fn new(store: Store, own_id: i64) -> Self {
        Self {
            store,
            queues: HashMap::new(),
            version: None,
            last_token: 0,
            ceiling: 0,
            gaps: Gaps::default(),
            liveness: LivenessCache::default(),
            own_id,
        }
    }

    /// Applies `ops` in the write transaction that the caller has begun, and commits it or rolls it back.
    pub(crate) fn apply(&mut self, context: &Context, ops: &[Op]) -> std::result::Result<Commit, BatchError> {
        self.transact(context, |transaction| ops.iter().map(|op| transaction.apply(op)).collect())
    }

    /// The fast path for a batch of `try_claim` requests: runs them in a read transaction, and returns the responses if
    /// all are refused and no queue changes. A refusal cannot break exclusion, so it needs no write lock. In every
    /// other case, including an error, returns `None`, and the caller must run the batch in a write transaction.
    pub(crate) fn try_refuse_read_only(&mut self, context: &Context, ops: &[Op]) -> Option<Vec<Response>> {
        if !ops.iter().all(|op| matches!(op, Op::Try(_))) || !self.store.is_current().ok()? {
            return None;
        }
        self.store.sql.begin_read().ok()?;
        let responses = self.dry_run(context, ops);
        self.store.sql.roll_back();
        responses
    }

    /// Applies requests to the cached queues, without writing to the database. Returns the responses if they are all
    /// refusals and no queue has changed. Otherwise drops those queues from the cache, because they may no longer match
    /// their rows.
    fn dry_run(&mut self, context: &Context, ops: &[Op]) -> Option<Vec<Response>> {
        let version = self.validate_cache(context).ok()?;
        let mut transaction = self.transaction(context);
        let responses: Vec<Response> =
            ops.iter().map(|op| transaction.apply(op).ok()).collect::<Option<_>>()?;
        let Transaction { queues, touched, .. } = transaction;
        let is_refusal = responses.iter().all(Response::is_refusal)
            && touched.iter().all(|name| queues[name.as_str()].is_unchanged());
        if !is_refusal {
            touched.iter().for_each(|name| drop(queues.remove(name.as_str())));
        }
        self.version = Some(version);
        is_refusal.then_some(responses)
    }

    /// Releases all claims of the `dead` peers in the write transaction that the caller has begun, and commits it.
    pub(crate) fn release_all(
        &mut self,
        context: &Context,
        dead: &[i64],
    ) -> std::result::Result<Commit, BatchError> {
        self.transact(context, |transaction| {
            let fail = |e| error::sqlite("release", &transaction.context.paths.path, e);
            for &peer in dead {
                for name in transaction.store.sql.names_of(peer).map_err(fail)? {
                    let name = Name::new(&name)?;
                    transaction.release(&name, dead)?;
                    transaction.touched.push(name);
                }
            }
            Ok(Vec::new())
        })
    }

    fn transact(
        &mut self,
        context: &Context,
        work: impl FnOnce(&mut Transaction<'_>) -> Result<Vec<Response>>,
    ) -> std::result::Result<Commit, BatchError> {
        let done = self.run_and_commit(context, work);
        if done.is_err() {
            self.store.sql.roll_back();
        }
        done
    }

    /// Drops the cache if another connection has written, and returns the database's version. The cache stays invalid
    /// until the caller sets `self.version`, so the cached changes of a failed transaction are never used.
    fn validate_cache(&mut self, context: &Context) -> Result<i64> {
        let fail = |e| error::sqlite("request", &context.paths.path, e);
        let sql = &self.store.sql;
        let version = sql.data_version().map_err(fail)?;
        if self.version.take() != Some(version) || self.queues.len() > CACHED_QUEUES_MAX {
            self.queues.clear();
            let meta = sql.meta().map_err(fail)?;
            if meta.boot != context.boot {
                // This engine stored its boot id when it opened the database, so an engine with a different boot id has
                // taken the database over since then. The stored deadlines now refer to that engine's clock.
                return Err(boot::superseded(context));
            }
            (self.last_token, self.ceiling) = (meta.token, meta.ceiling);
            self.gaps = Gaps::read(sql, context).map_err(fail)?;
        }
        Ok(version)
    }

    fn transaction<'a>(&'a mut self, context: &'a Context) -> Transaction<'a> {
        Transaction {
            store: &self.store,
            queues: &mut self.queues,
            gaps: &mut self.gaps,
            liveness: &mut self.liveness,
            context,
            own_id: self.own_id,
            // Read the clock after the transaction has begun, so that no writer uses an earlier time than the previous
            // writer did.
            now: context.env.now(),
            mint: Mint::above(self.last_token),
            handoffs: Vec::new(),
            touched: Vec::new(),
            must_flush: false,
        }
    }

    /// Runs `work`, writes its changes, and commits. After an error, the caller must roll back.
    fn run_and_commit(
        &mut self,
        context: &Context,
        work: impl FnOnce(&mut Transaction<'_>) -> Result<Vec<Response>>,
    ) -> std::result::Result<Commit, BatchError> {
        let fail = |e| BatchError::Failed(error::sqlite("request", &context.paths.path, e));
        let version = self.validate_cache(context).map_err(BatchError::Failed)?;
        let mut transaction = self.transaction(context);
        let responses = work(&mut transaction).map_err(BatchError::Failed)?;
        if transaction.must_flush && !transaction.store.sql.flushes_commits() {
            return Err(BatchError::NeedsFlush);
        }
        let grants = transaction.write().map_err(fail)?;
        let (last_token, now) = (transaction.mint.last(), transaction.now);
        let sql = &self.store.sql;
        if last_token > self.ceiling {
            return Err(BatchError::OutOfTokens(last_token));
        }
        if last_token > self.last_token {
            sql.set_token(last_token).map_err(fail)?;
        }
        if context.service {
            // Store the time, from which claims get their remaining TTL after a reboot. This also gives every commit a
            // change to write, so that SQLite fsyncs the log. Otherwise a response could depend on an earlier commit
            // that a killed process never flushed.
            sql.set_clock(now).map_err(fail)?;
        }
        sql.commit().map_err(|e| {
            let error = error::sqlite("commit", &context.paths.path, e);
            BatchError::Failed(error.with_outcome(Outcome::Unknown))
        })?;
        self.last_token = last_token;
        self.version = Some(version);
        Ok(Commit { responses, grants, tokens_low: self.ceiling - last_token < TOKEN_RESERVATION / 2 })
    }
}

impl Transaction<'_> {
    fn apply(&mut self, op: &Op) -> Result<Response> {
        Ok(match op {
            Op::Join(claims) => Response::Standings(
                claims.iter().map(|claim| self.join(claim).map(Ok)).collect::<Result<_>>()?,
            ),
            Op::Try(claims) => Response::Standings(
                claims.iter().map(|claim| self.try_claim(claim).map(Ok)).collect::<Result<_>>()?,
            ),
            Op::Refresh(requests) => Response::Standings(
                requests.iter().map(|request| self.refresh(request).map(Ok)).collect::<Result<_>>()?,
            ),
            Op::Leave(requests) => Response::Left(
                requests.iter().map(|request| self.leave(request).map(Ok)).collect::<Result<_>>()?,
            ),
        })
    }

    fn join(&mut self, claim: &Claim) -> Result<Standing> {
        let now = self.now;
        self.with_queue(&claim.name, claim.id, claim.capacity, |queue, mint, handoffs| {
            queue.join(now, claim, mint, handoffs)
        })
    }

    fn try_claim(&mut self, claim: &Claim) -> Result<Standing> {
        let now = self.now;
        self.with_queue(&claim.name, claim.id, claim.capacity, |queue, mint, handoffs| {
            queue.try_claim(now, claim, mint, handoffs)
        })
    }

    fn refresh(&mut self, Refresh { claim, ttl, raise }: &Refresh) -> Result<Standing> {
        let now = self.now;
        let standing = self.with_queue(&claim.name, claim.id, 1, |queue, mint, handoffs| {
            queue.refresh(now, claim.id, (*ttl, *raise), mint, handoffs)
        })?;
        // For a claim that is gone, the service proposes the token that the claim's holder has shown.
        if let (Standing::Gone, Some(token)) = (&standing, raise) {
            let fail = |e| error::sqlite("request", &self.context.paths.path, e);
            self.gaps.report(&self.store.sql, *token).map_err(fail)?;
        }
        Ok(standing)
    }

    fn leave(&mut self, Leave { claim, manner }: &Leave) -> Result<Left> {
        if claim.id == pause::ID && self.gaps.pause(self.context).is_some() {
            return Ok(Left::Done);
        }
        let (now, mut found) = (self.now, false);
        self.with_queue(&claim.name, claim.id, 1, |queue, mint, handoffs| {
            found = queue.leave(now, claim.id, *manner, mint, handoffs);
            Standing::Gone
        })?;
        Ok(Left::missing_if(!found))
    }

    /// Releases the claims of dead peers in the queue of `name`, and then applies `work` to it, which is a request for the
    /// claim `id`. During a pause, an empty queue has this `capacity`.
    fn with_queue(
        &mut self,
        name: &Name,
        id: ClaimId,
        capacity: u32,
        work: impl FnOnce(&mut Queue, &mut Mint, &mut Vec<HandOver>) -> Standing,
    ) -> Result<Standing> {
        let (own_id, paused) = (self.own_id, self.gaps.pause(self.context));
        let has_others = self.load_queue(name)?.has_other_peers(own_id);
        if has_others {
            self.release_dead_peers(name)?;
        }
        let Self { queues, mint, handoffs, .. } = self;
        let stored = queues.get_mut(name.as_str()).expect("it has just been loaded");
        let is_reserved =
            |queue: &Queue| holders(queue).any(|entry| entry.id == id && entry.meta.is_reservation());
        self.must_flush |= is_reserved(&stored.queue);
        if let Some(left) = paused {
            pause::block(&mut stored.queue, capacity, self.now, left);
        }
        let mut standing = work(&mut stored.queue, mint, handoffs);
        if paused.is_some() {
            pause::unblock(&mut stored.queue);
        }
        self.must_flush |= is_reserved(&stored.queue);
        if let Standing::Queued { ahead, look_again, .. } = &mut standing
            && has_others
            && stored.waits_for_others(own_id, *ahead)
        {
            *look_again = (*look_again).min(LIVENESS_POLL_INTERVAL);
        }
        self.touched.push(name.clone());
        Ok(standing)
    }

    fn load_queue(&mut self, name: &Name) -> Result<&mut StoredQueue> {
        if !self.queues.contains_key(name.as_str()) {
            let fail = |e| error::sqlite("request", &self.context.paths.path, e);
            let stored = StoredQueue::load(&self.store.sql, name).map_err(fail)?;
            self.queues.insert(name.clone(), stored);
        }
        Ok(self.queues.get_mut(name.as_str()).expect("it is there or has just been put there"))
    }

    fn release_dead_peers(&mut self, name: &Name) -> Result<()> {
        let own_id = self.own_id;
        let mut dead = self.load_queue(name)?.other_peers(own_id);
        dead.retain(|&peer| self.liveness.is_dead(&self.context.paths, peer, self.now));
        self.release(name, &dead)
    }

    /// Releases the claims of `peers` in one queue. As in a normal release, a holder with a minimum hold (`at_least`)
    /// keeps the lock until that time has passed.
    ///
    /// Claims are released from the back of the queue to the front. Otherwise releasing a dead holder could grant the
    /// lock to a dead waiter, and start that waiter's minimum hold.
    fn release(&mut self, name: &Name, peers: &[i64]) -> Result<()> {
        let now = self.now;
        self.load_queue(name)?;
        let Self { queues, mint, handoffs, .. } = self;
        let stored = queues.get_mut(name.as_str()).expect("it has just been loaded");
        for id in stored.claims_of(peers).into_iter().rev() {
            stored.queue.leave(now, id, Manner::Release, mint, handoffs);
        }
        Ok(())
    }

    /// Writes the changed rows, and returns the notifications for the new holders.
    fn write(&mut self) -> rusqlite::Result<Vec<Notification>> {
        self.handoffs.sort_unstable_by_key(|h| h.id);
        if self.touched.len() > 1 {
            self.touched.sort_unstable();
            self.touched.dedup();
        }
        let (mut grants, mut outlasts_a_reboot) = (Vec::new(), false);
        for name in &self.touched {
            let stored = self.queues.get_mut(name.as_str()).expect("what was touched is there");
            stored.store(&self.store.sql, name, self.now, self.own_id, &self.handoffs, &mut grants)?;
            outlasts_a_reboot |= holders(&stored.queue)
                .any(|entry| entry.keep_until > self.now || entry.meta.is_reservation());
        }
        if outlasts_a_reboot {
            self.store.sql.set_wall_clock(
                &self.context.boot,
                self.now,
                self.context.env.clock.wall_micros(),
            )?;
        }
        Ok(grants)
    }
}

fn holders(queue: &Queue) -> impl Iterator<Item = &Entry> {
    queue.entries().take_while(|entry| entry.token.is_some())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use leasehold_core::claim::RESERVATION_MARK;
    use leasehold_core::{Env, Meta};
    use leasehold_testkit::requests::{claim, key};

    use super::*;
    use crate::Config;
    use crate::connection::paths::Paths;

    #[test]
    fn only_the_requests_for_a_held_reservation_need_a_flush() {
        let directory = tempfile::tempdir().unwrap();
        let paths = Arc::new(Paths::prepare(&Config::new(directory.path().join("locks.db"))).unwrap());
        let context = Context { paths, env: Env::system(), boot: "boot".into(), service: false };
        let mut database = Database::new(Store::open(&context, None).unwrap(), 0);
        let mut needs_flush = |op: Op| {
            let mut apply = |flush| {
                database.store.sql.flush_commits(flush).unwrap();
                database.store.begin_write().unwrap();
                database.apply(&context, std::slice::from_ref(&op))
            };
            let Err(why) = apply(false) else { return false };
            assert!(matches!(why, BatchError::NeedsFlush), "{why:?}");
            apply(true).is_ok()
        };
        let ttl = Duration::from_secs(3600);
        let reservation = Meta { payload: Some(RESERVATION_MARK.into()), ..Meta::default() };
        for (meta, flushes) in [(Meta::default(), false), (reservation, true)] {
            let join = |id| Op::Join([Claim { meta: meta.clone(), ttl, ..claim("r", id) }].into());
            let leave = |id, manner| Op::Leave([Leave { claim: key("r", id), manner }].into());
            let refresh = Op::Refresh([Refresh { claim: key("r", 1), ttl, raise: None }].into());
            assert_eq!([join(1), refresh].map(&mut needs_flush), [flushes; 2]);
            assert_eq!([join(2), leave(2, Manner::Release)].map(&mut needs_flush), [false; 2], "a waiter");
            assert_eq!(
                [leave(1, Manner::Revoke), leave(1, Manner::Evict)].map(&mut needs_flush),
                [flushes; 2]
            );
        }
    }
}
