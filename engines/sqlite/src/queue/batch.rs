//! Runs a batch of requests in one transaction: loads their queues, applies the ledger's rule, and writes the changes.
//!
//! SQLite allows one write transaction at a time. The cache is validated and the clock is read inside it, so each grant
//! takes all earlier grants and renewals into account. Answers and notifications are returned only after the commit,
//! and a transaction that would issue a token above the durable ceiling is rolled back.

use hashbrown::HashMap;
use leasehold_core::claim::{Leave, Manner, Refresh};
use leasehold_core::engine::Left;
use leasehold_core::ledger::HandOver;
use leasehold_core::{Batch, Claim, Error, Mint, Moment, Name, Outcome, Result, Standing};
use std::time::Duration;

use crate::connection::boot;
use crate::connection::context::Context;
use crate::connection::peers::LivenessCache;
use crate::connection::store::{Store, TOKEN_RESERVATION};
use crate::error;
use crate::queue::stored::{Notification, StoredQueue};

/// The longest poll interval of a claim that waits behind another process, because a crash sends no notification.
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

/// The answer to an [`Op`], with one result for each claim.
#[derive(Debug)]
pub(crate) enum Answer {
    Standings(Batch<Result<Standing>>),
    Left(Batch<Result<Left>>),
}

impl Op {
    /// An answer that fails every claim of the request with `why`.
    pub(crate) fn fail(&self, why: &Error) -> Answer {
        match self {
            Self::Join(claims) | Self::Try(claims) => {
                Answer::Standings(claims.iter().map(|_| Err(why.clone())).collect())
            }
            Self::Refresh(claims) => Answer::Standings(claims.iter().map(|_| Err(why.clone())).collect()),
            Self::Leave(claims) => Answer::Left(claims.iter().map(|_| Err(why.clone())).collect()),
        }
    }
}

impl Answer {
    fn is_refusal(&self) -> bool {
        matches!(self, Self::Standings(all) if all.iter().all(|standing| matches!(standing, Ok(Standing::Refused(_)))))
    }
}

/// The result of a committed transaction.
#[derive(Debug)]
pub(crate) struct Done {
    pub answers: Vec<Answer>,
    pub news: Vec<Notification>,
    /// Whether less than half of the token reservation is left, so that maintenance should raise the ceiling.
    pub tokens_low: bool,
}

/// Why a transaction failed.
#[derive(Debug)]
pub(crate) enum BatchError {
    /// The transaction needed tokens up to this value, more than are reserved, and was rolled back. The caller must
    /// reserve them and retry.
    OutOfTokens(u64),
    Failed(Error),
}

/// An open database, with a cache that is valid until another connection commits.
#[derive(Debug)]
pub(crate) struct Database {
    pub store: Store,
    queues: HashMap<Name, StoredQueue>,
    /// The `PRAGMA data_version` for which `queues`, `last_token` and `ceiling` are valid. `None` invalidates them.
    version: Option<i64>,
    last_token: u64,
    ceiling: u64,
    pub liveness: LivenessCache,
    /// This engine's peer id. It is 0 in service mode, where claims outlive the process.
    me: i64,
}

struct Transaction<'a> {
    store: &'a Store,
    queues: &'a mut HashMap<Name, StoredQueue>,
    liveness: &'a mut LivenessCache,
    context: &'a Context,
    me: i64,
    now: Moment,
    mint: Mint,
    handoffs: Vec<HandOver>,
    touched: Vec<Name>,
}

impl Database {
    pub(crate) fn new(store: Store, me: i64) -> Self {
        Self {
            store,
            queues: HashMap::new(),
            version: None,
            last_token: 0,
            ceiling: 0,
            liveness: LivenessCache::default(),
            me,
        }
    }

    /// Applies `ops` in the write transaction that the caller has begun, and commits it or rolls it back.
    pub(crate) fn work(&mut self, context: &Context, ops: &[Op]) -> std::result::Result<Done, BatchError> {
        self.transact(context, |transaction| ops.iter().map(|op| transaction.answer(op)).collect())
    }

    /// Answers a batch of tries in a read transaction, if all are refused and no queue changes. A refusal cannot break
    /// exclusion, so it needs no write lock. In every other case, including an error, returns `None`: the caller must
    /// run the batch in a write transaction.
    pub(crate) fn refuse_tries(&mut self, context: &Context, ops: &[Op]) -> Option<Vec<Answer>> {
        if !ops.iter().all(|op| matches!(op, Op::Try(_))) || !self.store.is_same().ok()? {
            return None;
        }
        self.store.wire.begin_read().ok()?;
        let answers = self.dry_run(context, ops);
        self.store.wire.roll_back();
        answers
    }

    /// Applies requests to the cached queues only. Returns the answers if they are all refusals, and no queue has
    /// changed.
    fn dry_run(&mut self, context: &Context, ops: &[Op]) -> Option<Vec<Answer>> {
        let version = self.validate_cache(context).ok()?;
        let mut transaction = self.transaction(context);
        let answers: Vec<Answer> = ops.iter().map(|op| transaction.answer(op).ok()).collect::<Option<_>>()?;
        let Transaction { queues, touched, .. } = transaction;
        let is_refusal = answers.iter().all(Answer::is_refusal)
            && touched.iter().all(|name| queues[name.as_str()].is_unchanged());
        if !is_refusal {
            touched.iter().for_each(|name| drop(queues.remove(name.as_str())));
        }
        self.version = Some(version);
        is_refusal.then_some(answers)
    }

    /// Releases all claims of the `dead` peers in the write transaction that the caller has begun, and commits it.
    pub(crate) fn release_all(
        &mut self,
        context: &Context,
        dead: &[i64],
    ) -> std::result::Result<Done, BatchError> {
        self.transact(context, |transaction| {
            let fail = |e| error::sqlite("release", &transaction.context.paths.path, e);
            for &peer in dead {
                for name in transaction.store.wire.names_of(peer).map_err(fail)? {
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
        work: impl FnOnce(&mut Transaction<'_>) -> Result<Vec<Answer>>,
    ) -> std::result::Result<Done, BatchError> {
        let done = self.attempt(context, work);
        if done.is_err() {
            self.store.wire.roll_back();
        }
        done
    }

    /// Drops the cache if another connection has written, and returns the database's version. The cache stays invalid
    /// until the caller sets `self.version`, so the cached changes of a failed transaction are never used.
    fn validate_cache(&mut self, context: &Context) -> Result<i64> {
        let fail = |e| error::sqlite("request", &context.paths.path, e);
        let wire = &self.store.wire;
        let version = wire.data_version().map_err(fail)?;
        if self.version.take() != Some(version) || self.queues.len() > CACHED_QUEUES_MAX {
            self.queues.clear();
            let head = wire.head().map_err(fail)?;
            if head.boot != context.boot {
                // This engine stored its boot id when it opened, so an engine with a different boot id has since taken
                // over. The stored deadlines now refer to that engine's clock.
                return Err(boot::superseded(context));
            }
            (self.last_token, self.ceiling) = (head.token, head.ceiling);
        }
        Ok(version)
    }

    fn transaction<'a>(&'a mut self, context: &'a Context) -> Transaction<'a> {
        Transaction {
            store: &self.store,
            queues: &mut self.queues,
            liveness: &mut self.liveness,
            context,
            me: self.me,
            // Read after the transaction has begun, so that time never goes back from one writer to the next.
            now: context.env.now(),
            mint: Mint::above(self.last_token),
            handoffs: Vec::new(),
            touched: Vec::new(),
        }
    }

    fn attempt(
        &mut self,
        context: &Context,
        work: impl FnOnce(&mut Transaction<'_>) -> Result<Vec<Answer>>,
    ) -> std::result::Result<Done, BatchError> {
        let fail = |e| BatchError::Failed(error::sqlite("request", &context.paths.path, e));
        let version = self.validate_cache(context).map_err(BatchError::Failed)?;
        let mut transaction = self.transaction(context);
        let answers = work(&mut transaction).map_err(BatchError::Failed)?;
        let news = transaction.write().map_err(fail)?;
        let (last_token, now) = (transaction.mint.last(), transaction.now);
        let wire = &self.store.wire;
        if last_token > self.ceiling {
            return Err(BatchError::OutOfTokens(last_token));
        }
        if last_token > self.last_token {
            wire.set_token(last_token).map_err(fail)?;
        }
        if context.service {
            // Storing the time also ensures that every commit has a change to write, and therefore fsyncs the log.
            // Otherwise an answer could depend on an earlier commit that a killed process never flushed.
            wire.set_clock(now).map_err(fail)?;
        }
        wire.commit().map_err(|e| {
            let error = error::sqlite("commit", &context.paths.path, e);
            BatchError::Failed(error.with_outcome(Outcome::Unknown))
        })?;
        self.last_token = last_token;
        self.version = Some(version);
        Ok(Done { answers, news, tokens_low: self.ceiling - last_token < TOKEN_RESERVATION / 2 })
    }
}

impl Transaction<'_> {
    fn answer(&mut self, op: &Op) -> Result<Answer> {
        Ok(match op {
            Op::Join(claims) => {
                Answer::Standings(claims.iter().map(|claim| self.join(claim).map(Ok)).collect::<Result<_>>()?)
            }
            Op::Try(claims) => Answer::Standings(
                claims.iter().map(|claim| self.try_claim(claim).map(Ok)).collect::<Result<_>>()?,
            ),
            Op::Refresh(requests) => Answer::Standings(
                requests.iter().map(|request| self.refresh(request).map(Ok)).collect::<Result<_>>()?,
            ),
            Op::Leave(requests) => Answer::Left(
                requests.iter().map(|request| self.leave(request).map(Ok)).collect::<Result<_>>()?,
            ),
        })
    }

    fn join(&mut self, claim: &Claim) -> Result<Standing> {
        let now = self.now;
        self.with_queue(&claim.name, |stored, mint, handoffs| stored.queue.join(now, claim, mint, handoffs))
    }

    fn try_claim(&mut self, claim: &Claim) -> Result<Standing> {
        let now = self.now;
        self.with_queue(&claim.name, |stored, mint, handoffs| {
            stored.queue.try_claim(now, claim, mint, handoffs)
        })
    }

    fn refresh(&mut self, request: &Refresh) -> Result<Standing> {
        let now = self.now;
        self.with_queue(&request.claim.name, |stored, mint, handoffs| {
            stored.queue.refresh(now, request.claim.id, (request.ttl, request.raise), mint, handoffs)
        })
    }

    fn leave(&mut self, request: &Leave) -> Result<Left> {
        let (now, mut found) = (self.now, false);
        self.with_queue(&request.claim.name, |stored, mint, handoffs| {
            found = stored.queue.leave(now, request.claim.id, request.manner, mint, handoffs);
            Standing::Gone
        })?;
        Ok(Left::missing_if(!found))
    }

    /// Releases the claims of dead peers in the queue of `name`, and then applies `work` to it.
    fn with_queue(
        &mut self,
        name: &Name,
        work: impl FnOnce(&mut StoredQueue, &mut Mint, &mut Vec<HandOver>) -> Standing,
    ) -> Result<Standing> {
        let me = self.me;
        let shared = self.load_queue(name)?.has_other_peers(me);
        if shared {
            self.release_dead_peers(name)?;
        }
        let Self { queues, mint, handoffs, .. } = self;
        let stored = queues.get_mut(name.as_str()).expect("it has just been loaded");
        let mut standing = work(stored, mint, handoffs);
        if let Standing::Queued { ahead, look_again, .. } = &mut standing
            && shared
            && stored.waits_for_others(me, *ahead)
        {
            *look_again = (*look_again).min(LIVENESS_POLL_INTERVAL);
        }
        self.touched.push(name.clone());
        Ok(standing)
    }

    fn load_queue(&mut self, name: &Name) -> Result<&mut StoredQueue> {
        if !self.queues.contains_key(name.as_str()) {
            let fail = |e| error::sqlite("request", &self.context.paths.path, e);
            let stored = StoredQueue::load(&self.store.wire, name).map_err(fail)?;
            self.queues.insert(name.clone(), stored);
        }
        Ok(self.queues.get_mut(name.as_str()).expect("it is there or has just been put there"))
    }

    fn release_dead_peers(&mut self, name: &Name) -> Result<()> {
        let me = self.me;
        let mut dead = self.load_queue(name)?.other_peers(me);
        dead.retain(|&peer| self.liveness.is_dead(&self.context.paths, peer, self.now));
        self.release(name, &dead)
    }

    /// Releases the claims of `peers` in one queue. As in a normal release, a minimum hold continues.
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
        let mut news = Vec::new();
        for name in &self.touched {
            let stored = self.queues.get_mut(name.as_str()).expect("what was touched is there");
            stored.store(&self.store.wire, name, self.now, self.me, &self.handoffs, &mut news)?;
        }
        Ok(news)
    }
}
