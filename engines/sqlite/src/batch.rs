//! One transaction: what was asked, done by the rule on the queues that it names, and the difference written.

use hashbrown::HashMap;
use leasehold_core::claim::{Leave, Manner, Refresh};
use leasehold_core::engine::Left;
use leasehold_core::ledger::HandOver;
use leasehold_core::{Batch, Claim, Error, Mint, Moment, Name, Outcome, Result, Standing};
use std::time::Duration;

use crate::peers::Verdicts;
use crate::queue::{Notification, StoredQueue};
use crate::store::{Context, Store, TOKENS_AHEAD};
use crate::{boot, error};

/// Who waits behind another process looks at least this often whether that process lives.
const LOOK_FOR_DEATH: Duration = Duration::from_millis(400);
/// How many queues are remembered from one transaction to the next.
const LINES_MAX: usize = 4096;

/// What a caller asks.
#[derive(Debug)]
pub(crate) enum Op {
    Join(Batch<Claim>),
    Try(Batch<Claim>),
    Refresh(Batch<Refresh>),
    Leave(Batch<Leave>),
}

/// What it is answered.
#[derive(Debug)]
pub(crate) enum Answer {
    Standings(Batch<Result<Standing>>),
    Left(Batch<Result<Left>>),
}

impl Op {
    /// The same answer for all of it.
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

/// What came of a transaction.
#[derive(Debug)]
pub(crate) struct Done {
    pub answers: Vec<Answer>,
    pub news: Vec<Notification>,
    /// Whether more tokens should be made good on the disk soon.
    pub tokens_low: bool,
}

/// Why a transaction was not made.
#[derive(Debug)]
pub(crate) enum BatchError {
    /// Tokens up to this one must be made good on the disk first.
    OutOfTokens(u64),
    Failed(Error),
}

/// An open database, and what is known of it as long as nobody else writes.
#[derive(Debug)]
pub(crate) struct Database {
    pub store: Store,
    lines: HashMap<Name, StoredQueue>,
    /// The state of the database that `lines`, `last` and `ceiling` are true for.
    version: Option<i64>,
    last: u64,
    ceiling: u64,
    pub verdicts: Verdicts,
    /// The number of this process among its peers; 0 if its claims do not end with it.
    me: i64,
}

/// The work of one transaction.
struct Transaction<'a> {
    store: &'a Store,
    lines: &'a mut HashMap<Name, StoredQueue>,
    verdicts: &'a mut Verdicts,
    context: &'a Context,
    me: i64,
    now: Moment,
    mint: Mint,
    told: Vec<HandOver>,
    touched: Vec<Name>,
}

impl Database {
    pub(crate) fn new(store: Store, me: i64) -> Self {
        Self {
            store,
            lines: HashMap::new(),
            version: None,
            last: 0,
            ceiling: 0,
            verdicts: Verdicts::default(),
            me,
        }
    }

    /// Does what is asked in the transaction that has begun, and ends it.
    pub(crate) fn work(&mut self, context: &Context, ops: &[Op]) -> std::result::Result<Done, BatchError> {
        self.transact(context, |transaction| ops.iter().map(|op| transaction.answer(op)).collect())
    }

    /// Answers a batch of tries from a read transaction, if all of them are refused and no queue changes. Otherwise, and after any
    /// error, the batch needs a write transaction.
    pub(crate) fn refuse_tries(&mut self, context: &Context, ops: &[Op]) -> Option<Vec<Answer>> {
        if !ops.iter().all(|op| matches!(op, Op::Try(_))) || !self.store.is_same().ok()? {
            return None;
        }
        self.store.wire.begin_read().ok()?;
        let answers = self.dry_run(context, ops);
        self.store.wire.roll_back();
        answers
    }

    /// Applies requests to the cached queues only. Returns the answers if they are all refusals, and no queue has changed.
    fn dry_run(&mut self, context: &Context, ops: &[Op]) -> Option<Vec<Answer>> {
        let version = self.validate_cache(context).ok()?;
        let mut transaction = self.transaction(context);
        let answers: Vec<Answer> = ops.iter().map(|op| transaction.answer(op).ok()).collect::<Option<_>>()?;
        let Transaction { lines, touched, .. } = transaction;
        let is_refusal = answers.iter().all(Answer::is_refusal)
            && touched.iter().all(|name| lines[name.as_str()].is_unchanged());
        if !is_refusal {
            touched.iter().for_each(|name| drop(lines.remove(name.as_str())));
        }
        self.version = Some(version);
        is_refusal.then_some(answers)
    }

    /// Ends the claims of dead peers, in the transaction that has begun.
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

    /// Drops the cache if another connection has written, and returns the database's version. The cache stays invalid until the
    /// caller stores that version, so that a transaction that fails leaves nothing in it.
    fn validate_cache(&mut self, context: &Context) -> Result<i64> {
        let fail = |e| error::sqlite("request", &context.paths.path, e);
        let wire = &self.store.wire;
        let version = wire.data_version().map_err(fail)?;
        if self.version.take() != Some(version) || self.lines.len() > LINES_MAX {
            self.lines.clear();
            let head = wire.head().map_err(fail)?;
            if head.boot != context.boot {
                // Ours was written when this engine opened, and this machine still runs.
                return Err(boot::superseded(context));
            }
            (self.last, self.ceiling) = (head.token, head.ceiling);
        }
        Ok(version)
    }

    fn transaction<'a>(&'a mut self, context: &'a Context) -> Transaction<'a> {
        Transaction {
            store: &self.store,
            lines: &mut self.lines,
            verdicts: &mut self.verdicts,
            context,
            me: self.me,
            // Within the transaction, so later ones of other processes see a later time.
            now: context.env.now(),
            mint: Mint::above(self.last),
            told: Vec::new(),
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
        let (last, now) = (transaction.mint.last(), transaction.now);
        let wire = &self.store.wire;
        if last > self.ceiling {
            return Err(BatchError::OutOfTokens(last));
        }
        if last > self.last {
            wire.set_token(last).map_err(fail)?;
        }
        if context.service {
            // This also makes every transaction write and fsync. Otherwise an answer could rest on a commit that a
            // killed process wrote to the log and never flushed.
            wire.set_clock(now).map_err(fail)?;
        }
        wire.commit().map_err(|e| {
            let error = error::sqlite("commit", &context.paths.path, e);
            BatchError::Failed(error.with_outcome(Outcome::Unknown))
        })?;
        self.last = last;
        self.version = Some(version);
        Ok(Done { answers, news, tokens_low: self.ceiling - last < TOKENS_AHEAD / 2 })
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
            Op::Refresh(asks) => {
                Answer::Standings(asks.iter().map(|ask| self.refresh(ask).map(Ok)).collect::<Result<_>>()?)
            }
            Op::Leave(asks) => {
                Answer::Left(asks.iter().map(|ask| self.leave(ask).map(Ok)).collect::<Result<_>>()?)
            }
        })
    }

    fn join(&mut self, claim: &Claim) -> Result<Standing> {
        let now = self.now;
        self.on(&claim.name, |line, mint, told| line.queue.join(now, claim, mint, told))
    }

    fn try_claim(&mut self, claim: &Claim) -> Result<Standing> {
        let now = self.now;
        self.on(&claim.name, |line, mint, told| line.queue.try_claim(now, claim, mint, told))
    }

    fn refresh(&mut self, ask: &Refresh) -> Result<Standing> {
        let now = self.now;
        self.on(&ask.claim.name, |line, mint, told| {
            line.queue.refresh(now, ask.claim.id, (ask.ttl, ask.raise), mint, told)
        })
    }

    fn leave(&mut self, ask: &Leave) -> Result<Left> {
        let (now, mut found) = (self.now, false);
        self.on(&ask.claim.name, |line, mint, told| {
            found = line.queue.leave(now, ask.claim.id, ask.manner, mint, told);
            Standing::Gone
        })?;
        Ok(Left::missing_if(!found))
    }

    /// Does something with a queue, without the dead in it.
    fn on(
        &mut self,
        name: &Name,
        work: impl FnOnce(&mut StoredQueue, &mut Mint, &mut Vec<HandOver>) -> Standing,
    ) -> Result<Standing> {
        let me = self.me;
        let shared = self.line(name)?.is_shared(me);
        if shared {
            self.pass_over_dead(name)?;
        }
        let Self { lines, mint, told, .. } = self;
        let line = lines.get_mut(name.as_str()).expect("it has just been loaded");
        let mut standing = work(line, mint, told);
        if let Standing::Queued { ahead, look_again, .. } = &mut standing
            && shared
            && line.waits_for_others(me, *ahead)
        {
            *look_again = (*look_again).min(LOOK_FOR_DEATH);
        }
        self.touched.push(name.clone());
        Ok(standing)
    }

    fn line(&mut self, name: &Name) -> Result<&mut StoredQueue> {
        if !self.lines.contains_key(name.as_str()) {
            let fail = |e| error::sqlite("request", &self.context.paths.path, e);
            let line = StoredQueue::load(&self.store.wire, name).map_err(fail)?;
            self.lines.insert(name.clone(), line);
        }
        Ok(self.lines.get_mut(name.as_str()).expect("it is there or has just been put there"))
    }

    /// Ends the claims of those in a queue whose processes are provably dead.
    fn pass_over_dead(&mut self, name: &Name) -> Result<()> {
        let me = self.me;
        let mut dead = self.line(name)?.others(me);
        dead.retain(|&peer| self.verdicts.is_dead(&self.context.paths, peer, self.now));
        self.release(name, &dead)
    }

    /// As if peers had released their claims in a queue themselves: an at-least hold goes on. The last claim goes first,
    /// or one of the dead would hand over to the next, whose at-least hold would begin.
    fn release(&mut self, name: &Name, peers: &[i64]) -> Result<()> {
        let now = self.now;
        self.line(name)?;
        let Self { lines, mint, told, .. } = self;
        let line = lines.get_mut(name.as_str()).expect("it has just been loaded");
        for id in line.claims_of(peers).into_iter().rev() {
            line.queue.leave(now, id, Manner::Release, mint, told);
        }
        Ok(())
    }

    /// Writes what has changed, and says who is to hear of it.
    fn write(&mut self) -> rusqlite::Result<Vec<Notification>> {
        self.told.sort_unstable_by_key(|h| h.id);
        if self.touched.len() > 1 {
            self.touched.sort_unstable();
            self.touched.dedup();
        }
        let mut news = Vec::new();
        for name in &self.touched {
            let line = self.lines.get_mut(name.as_str()).expect("what was touched is there");
            line.store(&self.store.wire, name, self.now, self.me, &self.told, &mut news)?;
        }
        Ok(news)
    }
}
