//! What callers ask, put together for the database, and its answers taken apart.

use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::claim::{Refresh, WAITING_TTL_MAX};
use leasehold_core::engine::Refusal;
use leasehold_core::kit::Work;
use leasehold_core::kit::sql_table::{Answer, Op};
use leasehold_core::ledger::QUEUE_CLAIMS_MAX;
use leasehold_core::{Batch, Claim, Error, ErrorKind, Moment, Result, Standing};

use crate::engine::Inner;
use crate::error;
use crate::fast_path;
use crate::pool::{Lane, Session};
use crate::waiters::{Estimate, PAUSE_MAX};
use crate::wire::{self, Item, Reply, RowWait, Status};

/// So many at the least are asked for in a few statements for all of them, and not by a call each.
const MANY: usize = 8;
/// How long those who have a row to wait for may hold up the next who have, together; the database waits for one about as long.
const PATIENCE: Duration = Duration::from_secs(1);
/// The pause before rows that were skipped without a wait are tried again on the main connection.
const RETRY: Duration = Duration::from_millis(10);
/// How often the first waiter polls behind another program's lock, whose release sends no notification.
const LOOK_FOREIGN: Duration = Duration::from_millis(250);

fn item(op: &Op, nth: usize) -> Item<'_> {
    match op {
        Op::Join(claims) => Item::Join(&claims[nth]),
        Op::Refresh(asks) => Item::Refresh(&asks[nth]),
        Op::Leave(asks) => Item::Leave(&asks[nth]),
    }
}

fn is_one_lock(items: &[Item<'_>]) -> bool {
    items.iter().all(|item| item.name() == items[0].name())
}

/// What is answered; `None` for those whose rows somebody else has in hand.
type Answers = Vec<Option<Result<Standing>>>;

/// Runs the requests, in one transaction if possible. The main lane skips rows that stay locked, and the side lane waits for them.
pub(crate) fn run(inner: Arc<Inner>, lane: Lane, mut ops: Vec<Op>) -> Work<Vec<Answer>> {
    // What a lone caller does not need is in other boxes, here and below: its request is moved with all that it might become.
    let lone = lane == Lane::Main && ops.len() == 1;
    match ops.pop_if(|op| lone && op.size() == 1) {
        Some(op) => Box::pin(async move {
            let answer = inner.ask_one(&item(&op, 0)).await;
            vec![op.answered(Batch::from_buf([answer]))]
        }),
        None => Box::pin(run_many(inner, lane, ops)),
    }
}

async fn run_many(inner: Arc<Inner>, lane: Lane, ops: Vec<Op>) -> Vec<Answer> {
    let items: Vec<Item<'_>> = ops.iter().flat_map(|op| (0..op.size()).map(|nth| item(op, nth))).collect();
    let mut answers = inner.ask(&items, lane).await.into_iter();
    ops.into_iter()
        .map(|op| {
            let standings = answers.by_ref().take(op.size()).collect();
            op.answered(standings)
        })
        .collect()
}

impl Inner {
    /// What the database could not keep is not sent.
    fn refuse(&self, item: &Item<'_>) -> Option<Result<Standing>> {
        let (bytes, max) = (item.name().as_str().len(), self.name_max);
        (bytes > max).then(|| {
            let message = format!(
                "the name has {bytes} bytes, but the column `lock_name` holds at most {max}; choose a shorter name, or widen the \
                 column"
            );
            Err(Error::new(ErrorKind::InvalidInput, "request", message).with("lock", item.name()))
        })
    }

    /// Whether it is worth trying the single statement.
    fn may_be_alone(&self, item: &Item<'_>) -> bool {
        self.sequences && item.is_fast_path() && !self.busy.has(item.name())
    }

    async fn ask_one(self: &Arc<Self>, item: &Item<'_>) -> Option<Result<Standing>> {
        if let Some(refused) = self.refuse(item) {
            return Some(refused);
        }
        if self.may_be_alone(item) {
            let mut session = match self.pool.session(Lane::Main).await {
                Ok(session) => session,
                Err(why) => return Some(Err(why)),
            };
            let asking = fast_path::one(&mut session.conn, &mut session.prepared, item, &self.alone);
            let done = self.context.in_time(asking).await;
            match self.taken_in(session, done) {
                Ok(Some(standing)) => return Some(Ok(standing)),
                Err(BatchError::Failed(why)) => return Some(Err(why)),
                Ok(None) | Err(BatchError::OfOne(_)) => {}
            }
        }
        Box::pin(self.ask_each(std::slice::from_ref(item))).await.pop().flatten()
    }

    async fn ask(self: &Arc<Self>, items: &[Item<'_>], lane: Lane) -> Answers {
        let mut answers: Answers = items.iter().map(|item| self.refuse(item)).collect();
        // Rows are locked in the order of names by everybody. What is asked of one claim stays in its order, and so do those who
        // join a queue; else all that is alike stands together. What comes twice is asked once, and both are told the same.
        let (mut asked, mut again) = (HashMap::new(), Vec::new());
        let mut order = Vec::with_capacity(items.len());
        for at in (0..items.len()).filter(|&at| answers[at].is_none()) {
            let (before, last) = asked.entry(items[at].id()).or_insert((0, at));
            if *before > 0 && items[*last].is_like(&items[at]) {
                again.push((at, *last));
                continue;
            }
            (*before, *last) = (*before + 1, at);
            order.push((items[at].name(), *before, items[at].rank(), at));
        }
        order.sort_unstable();
        let order: Vec<usize> = order.into_iter().map(|(.., at)| at).collect();
        let sorted: Vec<Item<'_>> = order.iter().map(|&at| items[at]).collect();
        let told = match lane {
            Lane::Main => self.releases_first(&sorted).await,
            Lane::Side => self.once_free(&sorted).await,
        };
        for (at, answer) in order.into_iter().zip(told) {
            answers[at] = answer;
        }
        for (at, first) in again {
            answers[at] = answers[first].clone();
        }
        answers
    }

    /// Who drops a guard and locks again asks for two things at once. Each can be one statement with others of its kind, if the release
    /// has been done before; together they would be two calls, and leave a queue that needs the same again.
    async fn releases_first(self: &Arc<Self>, items: &[Item<'_>]) -> Answers {
        let mut early = Vec::with_capacity(items.len());
        for of_one in items.chunk_by(|one, other| one.name() == other.name()) {
            match of_one {
                [leave @ Item::Leave(_), join @ Item::Join(_)]
                    if leave.id() != join.id() && self.may_be_alone(leave) && self.may_be_alone(join) =>
                {
                    early.extend([true, false]);
                }
                _ => early.extend(of_one.iter().map(|_| false)),
            }
        }
        let some = |which: bool| -> Vec<Item<'_>> {
            items.iter().zip(&early).filter(|(_, early)| **early == which).map(|(item, _)| *item).collect()
        };
        let mut first = self.ask_in_order(&some(true)).await.into_iter();
        let mut then = self.ask_in_order(&some(false)).await.into_iter();
        early.iter().map(|early| if *early { first.next() } else { then.next() }.flatten()).collect()
    }

    /// Asks, in the order of names.
    async fn ask_in_order(self: &Arc<Self>, items: &[Item<'_>]) -> Answers {
        let mut standings = vec![None; items.len()];
        if let Err(BatchError::Failed(why)) = self.ask_of_rows(items, &mut standings).await {
            return items.iter().map(|_| Some(Err(why.clone()))).collect();
        }
        let rest: Vec<Item<'_>> =
            items.iter().zip(&standings).filter(|(_, done)| done.is_none()).map(|(item, _)| *item).collect();
        let mut late = self.ask_each(&rest).await.into_iter();
        standings
            .into_iter()
            .map(|done| done.map_or_else(|| late.next().flatten(), |done| Some(Ok(done))))
            .collect()
    }

    /// Does, in a few statements for all, what is the only thing asked of its name and of nobody else's concern.
    async fn ask_of_rows(
        self: &Arc<Self>,
        items: &[Item<'_>],
        standings: &mut [Option<Standing>],
    ) -> std::result::Result<(), BatchError> {
        let (mut at, mut renewals, mut fast) = (0, Vec::new(), Vec::new());
        for of_one in items.chunk_by(|one, other| one.name() == other.name()) {
            match of_one {
                [Item::Refresh(ask)] => renewals.push((at, *ask)),
                [item] if self.sequences && item.is_fast_path() => fast.push((at, *item)),
                _ => {}
            }
            at += of_one.len();
        }
        if renewals.len() >= MANY {
            let (places, asks): (Vec<usize>, Vec<&Refresh>) = renewals.into_iter().unzip();
            let mut session = self.pool.session(Lane::Main).await.map_err(BatchError::Failed)?;
            let done = self.context.in_time(wire::renew(&mut session.conn, &asks)).await;
            for (at, stands) in places.into_iter().zip(self.taken_in(session, done)?) {
                standings[at] = stands.and_then(|stands| self.standing(&items[at], stands));
            }
        }
        if !fast.is_empty() {
            let (places, asks): (Vec<usize>, Vec<Item<'_>>) = fast.into_iter().unzip();
            let mut session = self.pool.session(Lane::Main).await.map_err(BatchError::Failed)?;
            let done = self.context.in_time(fast_path::many(&mut session.conn, &asks, &self.alone)).await;
            let mut behind = Vec::new();
            for ((at, item), standing) in places.into_iter().zip(asks).zip(self.taken_in(session, done)?) {
                match (&standing, item) {
                    (None, Item::Join(claim)) => behind.push((at, claim)),
                    (Some(_), Item::Join(claim)) => {
                        self.busy.set(&claim.name, false);
                        standings[at] = standing;
                    }
                    _ => standings[at] = standing,
                }
            }
            self.follow(items, behind, standings).await?;
        }
        Ok(())
    }

    /// Has those wait who want locks that others have alone, if there are many.
    async fn follow(
        self: &Arc<Self>,
        items: &[Item<'_>],
        mut claims: Vec<(usize, &Claim)>,
        standings: &mut [Option<Standing>],
    ) -> std::result::Result<(), BatchError> {
        if let Some(&(first, _)) = claims.first() {
            claims.retain(|(at, _)| items[*at].is_like(&items[first]));
        }
        if claims.len() < MANY {
            return Ok(());
        }
        let (places, claims): (Vec<usize>, Vec<&Claim>) = claims.into_iter().unzip();
        let mut session = self.pool.session(Lane::Main).await.map_err(BatchError::Failed)?;
        let done = self.context.in_time(wire::follow(&mut session.conn, self.context.peer(), &claims)).await;
        for (at, stands) in places.into_iter().zip(self.taken_in(session, done)?) {
            standings[at] = stands.and_then(|stands| self.standing(&items[at], stands));
        }
        Ok(())
    }

    async fn ask_each(self: &Arc<Self>, items: &[Item<'_>]) -> Answers {
        if items.is_empty() {
            return Vec::new();
        }
        match self.tell(Lane::Main, true, items).await {
            Ok(told) => self.settle(items, told),
            Err(BatchError::OfOne(_)) => items.iter().map(|_| None).collect(),
            Err(BatchError::Failed(why)) => items.iter().map(|_| Some(Err(why.clone()))).collect(),
        }
    }

    /// Retries requests whose rows were locked, preferably on the second connection, where a wait delays no other lock. It waits
    /// for the first row. The same transaction had usually locked the others, so they follow it and share its flush.
    async fn once_free(self: &Arc<Self>, items: &[Item<'_>]) -> Answers {
        let impatient = self.context.env.now() + PATIENCE;
        let mut answers: Answers = items.iter().map(|_| None).collect();
        loop {
            let left: Vec<usize> = (0..items.len()).filter(|&at| answers[at].is_none()).collect();
            if left.is_empty() {
                return answers;
            }
            let asked: Vec<Item<'_>> = left.iter().map(|&at| items[at]).collect();
            // A burst of clients on one lock passes sooner than each of them could open a connection.
            let is_burst = is_one_lock(&asked) && self.context.env.now() + PATIENCE / 2 < impatient;
            let lane = if is_burst && !self.pool.has_side() { Lane::Main } else { Lane::Side };
            let mut late = match self.tell(lane, true, &asked).await {
                Ok(told) => self.settle(&asked, told),
                Err(BatchError::OfOne(_)) => {
                    self.one_by_one(&asked, impatient).await.into_iter().map(Some).collect()
                }
                Err(BatchError::Failed(why)) => asked.iter().map(|_| Some(Err(why.clone()))).collect(),
            };
            // Only on the main connection can all of them be skipped.
            if late.iter().all(Option::is_none) {
                if self.context.env.now() >= impatient {
                    late.fill(Some(Err(error::kept(&self.context.address))));
                } else if !is_one_lock(&asked) {
                    self.context.env.clock.sleep_until(self.context.env.now() + RETRY).await;
                }
            }
            for (at, answer) in left.into_iter().zip(late) {
                answers[at] = answer;
            }
        }
    }

    /// A transaction for each name, on the other connection. Until `impatient` rows are waited for that somebody else has in hand.
    async fn one_by_one(self: &Arc<Self>, items: &[Item<'_>], impatient: Moment) -> Vec<Result<Standing>> {
        let mut answers = Vec::with_capacity(items.len());
        for items in items.chunk_by(|one, other| one.name() == other.name()) {
            match self.alone(items, self.context.env.now() < impatient).await {
                Ok(told) => answers.extend(
                    self.settle(items, told)
                        .into_iter()
                        .map(|answer| answer.unwrap_or_else(|| Err(error::kept(&self.context.address)))),
                ),
                Err(why) => answers.extend(items.iter().map(|_| Err(why.clone()))),
            }
        }
        answers
    }

    async fn alone(&self, items: &[Item<'_>], may_wait: bool) -> Result<Reply> {
        let until = self.context.env.now() + self.context.config.timeout;
        loop {
            match self.tell(Lane::Side, may_wait, items).await {
                Ok(told) => return Ok(told),
                Err(BatchError::OfOne(why)) if error::is_passing(&why) && self.context.env.now() < until => {}
                Err(BatchError::OfOne(why)) => {
                    return Err(error::request("request", &self.context.address, why));
                }
                Err(BatchError::Failed(why)) => return Err(why),
            }
        }
    }

    /// One transaction. If it `may_wait` for a row, the connection that it gets decides how long.
    async fn tell(
        &self,
        lane: Lane,
        may_wait: bool,
        items: &[Item<'_>],
    ) -> std::result::Result<Reply, BatchError> {
        let mut session = self.pool.session(lane).await.map_err(BatchError::Failed)?;
        let patience = match session.lane {
            Lane::Side if may_wait => RowWait::Wait,
            // Between processes, most requests for a contended lock find its row locked for a moment.
            Lane::Main if may_wait && is_one_lock(items) => RowWait::Brief,
            _ => RowWait::Skip,
        };
        let first = self.acknowledgement();
        let work = wire::work(&mut session.conn, self.context.peer(), patience, &first, items);
        let done = self.context.in_time(work).await;
        self.taken_in(session, done)
    }

    /// What came of a transaction, and its connection for the next one.
    fn taken_in<T>(
        &self,
        session: Session,
        done: Option<std::result::Result<T, mysql_async::Error>>,
    ) -> std::result::Result<T, BatchError> {
        let Some(done) = done else {
            return Err(BatchError::Failed(error::late("request", &self.context.address)));
        };
        if !done.as_ref().is_err_and(error::is_of_the_connection) {
            session.keep();
        }
        match done {
            Ok(done) => Ok(done),
            Err(e) if error::is_of_one(&e) => Err(BatchError::OfOne(e)),
            Err(e) => Err(BatchError::Failed(error::request("request", &self.context.address, e))),
        }
    }

    /// Takes the answers apart, and tells those who hold now; `None` for those who are to be asked for again.
    fn settle(self: &Arc<Self>, items: &[Item<'_>], told: Reply) -> Answers {
        let answers = items.iter().zip(told.stands).map(|(item, stands)| self.standing(item, stands).map(Ok));
        let answers = answers.collect();
        told.successors.into_iter().for_each(|successor| self.notify(successor));
        answers
    }

    /// What is answered, if the row was free.
    fn standing(self: &Arc<Self>, item: &Item<'_>, stands: Status) -> Option<Standing> {
        let ttl = match item {
            Item::Join(claim) => claim.ttl,
            Item::Refresh(ask) => ask.ttl,
            Item::Leave(_) => Duration::ZERO,
        };
        if let (Item::Join(claim), Status::Held(_) | Status::Queued { .. }) = (item, &stands) {
            self.busy.set(&claim.name, matches!(stands, Status::Queued { .. }));
        }
        Some(match stands {
            Status::Busy => return None,
            Status::Gone => {
                self.is_gone(item.name(), item.id());
                Standing::Gone
            }
            Status::Held(token) => {
                self.holds(item.id());
                Standing::Held { token, ttl }
            }
            Status::Capacity(current) => Standing::Refused(Refusal::Capacity { current }),
            Status::Full => Standing::Refused(Refusal::QueueFull { max: QUEUE_CLAIMS_MAX as u32 }),
            Status::Queued { ahead, mut look_again, foreign } => {
                // Only a mutex passes to one claim at a time. The claim that expires first is usually the oldest.
                let is_mutex = matches!(item, Item::Join(claim) if claim.capacity == 1);
                let wait = ttl.min(WAITING_TTL_MAX).saturating_sub(look_again);
                let estimate = Estimate { turns: ahead.saturating_sub(1), wait };
                self.waits(item.name(), item.id(), is_mutex.then_some(estimate));
                if foreign && ahead == 1 {
                    look_again = look_again.min(LOOK_FOREIGN);
                }
                if !self.context.config.listen {
                    look_again = look_again.min(PAUSE_MAX);
                }
                Standing::Queued { ahead, ttl: ttl.min(WAITING_TTL_MAX), look_again }
            }
        })
    }
}

/// Why nothing of a transaction was done.
enum BatchError {
    /// Each name is to be asked for alone.
    OfOne(mysql_async::Error),
    Failed(Error),
}
