//! Divides a batch of requests among statements, sends them, and retries those that found a row locked.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use hashbrown::{HashMap, HashSet};
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::sql_table::{Answer, MISSING, Op, Request};
use leasehold_core::{Batch, Claim, ClaimId, Error, ErrorKind, Moment, Name, Outcome, Result, Standing};

use crate::connection::Session;
use crate::error::{self, PgResult};
use crate::queue::Inner;
use crate::wire::reply::{Queued, Reply, Skipped, Status};
use crate::wire::request::{self, Item, RequestKind};

/// Up to this many locks, a statement for each costs less than one general statement for all.
const FEW: usize = 6;
/// How often the first waiter behind another program's lock is refreshed, because that program notifies nobody.
const LOOK_FOREIGN: Duration = Duration::from_millis(250);
/// How long a request is repeated while its row stays locked, and the pauses, in which the connection serves other locks.
const ROW_WAIT: Duration = Duration::from_secs(1);
const ROW_BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

/// How long a batch waits for rows that another transaction has locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowWait {
    /// For one statement, in this lane.
    None(usize),
    /// For up to [`ROW_WAIT`].
    Some,
}

/// Runs a batch in as few statements as possible, which are pipelined.
pub(crate) async fn run(
    inner: &Arc<Inner>,
    patience: RowWait,
    requests: Vec<Request>,
) -> Vec<Answer<Request>> {
    let mut items = Vec::with_capacity(requests.len());
    for request in &requests {
        match request {
            Request::Op(Op::Join(claims)) => items.extend(claims.iter().map(Item::Join)),
            Request::Op(Op::Refresh(asks)) => items.extend(asks.iter().map(Item::Refresh)),
            Request::Op(Op::Leave(asks)) => items.extend(asks.iter().map(Item::Leave)),
            Request::Try(claims) => items.extend(claims.iter().map(|claim| inner.begin_try(claim))),
        }
    }
    let mut answers: Vec<Option<Result<Standing>>> = Vec::new();
    answers.resize_with(items.len(), || None);
    // Once an item is skipped or has waited in vain, later items of its lock get the same result, which keeps them in order.
    let mut settled: HashMap<_, Option<Error>> = HashMap::new();
    for mut round in rounds(&items) {
        round.retain(|&at| match settled.get(items[at].name()) {
            Some(why) => {
                answers[at] = why.clone().map(Err);
                false
            }
            None => true,
        });
        let these: Vec<Item<'_>> = round.iter().map(|&at| items[at]).collect();
        let mut told = match patience {
            RowWait::None(lane) => inner.ask(lane, &these).await,
            RowWait::Some => Box::pin(inner.wait(these)).await,
        };
        for at in round {
            answers[at] = told.remove(&items[at].id());
            match &answers[at] {
                None => settled.insert(items[at].name(), None),
                Some(Err(why)) if patience == RowWait::Some && why.is_transient() => {
                    settled.insert(items[at].name(), Some(why.clone()))
                }
                Some(_) => None,
            };
        }
    }
    drop(settled);
    let mut results = items.iter().zip(answers);
    let mut standings_of = |request: &Request| -> Batch<_> {
        let is_try = matches!(request, Request::Try(_));
        let standing = |(item, answer): (&Item<'_>, _)| match answer {
            // This try was sent as a join, but its claim has lost its position since its handoff. It is repeated as a try.
            Some(Ok(Standing::Queued { .. })) if is_try && !item.is_try() => {
                inner.context.handoff.gone(item.id());
                None
            }
            answer => answer,
        };
        results.by_ref().take(request.size()).map(standing).collect()
    };
    let standings: Vec<_> = requests.iter().map(&mut standings_of).collect();
    requests.into_iter().zip(standings).map(|(request, standings)| request.answered(standings)).collect()
}

/// Splits the items into rounds in which no claim occurs twice. A statement applies leaves first, so it would reorder the requests
/// of one claim.
fn rounds(items: &[Item<'_>]) -> Vec<Vec<usize>> {
    let mut rounds = vec![Vec::with_capacity(items.len())];
    if items.len() < 2 {
        rounds[0].extend(0..items.len());
        return rounds;
    }
    let mut named = HashSet::with_capacity(items.len());
    for (at, item) in items.iter().enumerate() {
        if !named.insert(item.id()) {
            named.clear();
            named.insert(item.id());
            rounds.push(Vec::new());
        }
        rounds.last_mut().expect("there is always one").push(at);
    }
    rounds
}

/// Divides items among statements. Simple requests for distinct locks go together. A lock with several joins and releases or with
/// a long queue gets its own statement, which can take a fast path, if there are few such locks. All else goes together.
fn statements<'a>(
    items: &[Item<'a>],
    session: &Session,
    is_long: impl Fn(&Name) -> bool,
) -> Vec<(RequestKind, Vec<Item<'a>>)> {
    let (mut locks, mut unlocks, mut queues, mut rest) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for items in by_name(items) {
        let kind = match &items[..] {
            [item] if session.checked.has_fast_paths => item.kind_alone(session.checked.limits.owner),
            _ => RequestKind::Any,
        };
        let is_contended = items.len() > 1 && !items.iter().any(|item| matches!(item, Item::Refresh(_)));
        match kind {
            RequestKind::Lock => locks.extend(items),
            RequestKind::Unlock => unlocks.extend(items),
            RequestKind::Any if is_contended || is_long(items[0].name()) => queues.push((kind, items)),
            RequestKind::Any => rest.extend(items),
        }
    }
    if queues.len() > FEW {
        rest.extend(queues.drain(..).flat_map(|(_, items)| items));
    }
    // Inserts in name order cannot deadlock.
    locks.sort_unstable_by(|one, other| one.name().cmp(other.name()));
    queues.extend([(RequestKind::Lock, locks), (RequestKind::Unlock, unlocks), (RequestKind::Any, rest)]);
    queues
}

/// The items of each lock, in order.
fn by_name<'a>(items: &[Item<'a>]) -> Vec<Vec<Item<'a>>> {
    let mut named: HashMap<&str, Vec<Item<'a>>> = HashMap::with_capacity(items.len());
    for item in items {
        named.entry(item.name().as_str()).or_default().push(*item);
    }
    named.into_values().collect()
}

fn is_one_lock(items: &[Item<'_>]) -> bool {
    items.iter().all(|item| item.name() == items[0].name())
}

/// Answers by claim.
type Answers = HashMap<ClaimId, Result<Standing>>;

/// The items of a batch, by what has become of them.
#[derive(Default)]
struct Progress<'a> {
    answers: Answers,
    /// Another transaction has locked their rows.
    busy: Vec<Item<'a>>,
    /// Their statement has failed, perhaps because of only one of its locks.
    failed: Vec<Item<'a>>,
    /// The latest error that another transaction has caused.
    conflict: Option<Error>,
    /// Whether a statement was kept waiting by other requests of leasehold.
    crowded: bool,
}

impl<'a> Progress<'a> {
    /// Keeps the items of a statement that met another transaction for a retry.
    fn blocked(&mut self, items: Vec<Item<'a>>) {
        if is_one_lock(&items) { &mut self.busy } else { &mut self.failed }.extend(items);
    }

    fn fail(&mut self, items: &[Item<'_>], why: &Error) {
        self.answers.extend(items.iter().map(|item| (item.id(), Err(why.clone()))));
    }
}

impl Inner {
    /// The item for a try. The database removes a claim that it sees waiting, so that claim must get no local handoff from now on.
    /// One that already has the lock is only renewed.
    fn begin_try<'a>(&self, claim: &'a Claim) -> Item<'a> {
        let (mut waiters, handoff) = (self.waiters(), &self.context.handoff);
        if waiters.begin_try(&claim.name, claim.id) {
            handoff.cut_off(claim.id);
        }
        match handoff.waits(claim.id, None, self.context.env.now()) {
            Some(_) => Item::Join(claim),
            None => Item::Try(claim),
        }
    }

    /// Sends items that name no claim twice. Those without an answer have to [`wait`](Self::wait).
    async fn ask(self: &Arc<Self>, lane: usize, items: &[Item<'_>]) -> Answers {
        let (mut progress, _in_flight) = (Progress::default(), self.pool.begin(lane));
        let session = match self.pool.of_lane(lane).await {
            Ok(session) => session,
            Err(why) => {
                progress.fail(items, &why);
                return progress.answers;
            }
        };
        let name_max = session.checked.limits.name;
        let (fit, too_long): (Vec<Item<'_>>, Vec<Item<'_>>) =
            items.iter().copied().partition(|item| chars(item) <= name_max);
        progress.answers.extend(too_long.iter().map(|item| (item.id(), Err(name_too_long(item, name_max)))));
        let statements = statements(&fit, &session, |name| self.waiters().is_long(name));
        self.send_all(&session, statements, &mut progress).await;
        if !progress.failed.is_empty() {
            // The usual cause is one uncommitted row, which the general function skips.
            let again = vec![(RequestKind::Any, std::mem::take(&mut progress.failed))];
            Box::pin(self.send_all(&session, again, &mut progress)).await;
        }
        progress.answers
    }

    /// Repeats items whose rows were locked, and answers each of them.
    ///
    /// A statement waits for a row only if it has one name. So each round sends one name alone, and the others together behind it,
    /// because one transaction has usually locked them all, and a statement for each would flush each time.
    async fn wait(self: &Arc<Self>, mut busy: Vec<Item<'_>>) -> Answers {
        let (env, patience) = (&self.context.env, ROW_WAIT.min(self.context.config.timeout));
        let (mut progress, mut backoff, mut until) = (Progress::default(), ROW_BACKOFF, env.now() + patience);
        let crowded_until = env.now() + self.context.config.timeout;
        while let Some(&head) = busy.first() {
            let (answered, began) = (progress.answers.len(), env.now());
            let session = match self.pool.main().await {
                Ok(session) => session,
                Err(why) => {
                    progress.fail(&busy, &why);
                    break;
                }
            };
            let (first, rest): (Vec<_>, Vec<_>) = busy.iter().partition(|item| item.name() == head.name());
            let round = vec![(RequestKind::Any, first), (RequestKind::Any, rest)];
            self.send_all(&session, round, &mut progress).await;
            let alone = by_name(&std::mem::take(&mut progress.failed));
            self.send_all(
                &session,
                alone.into_iter().map(|items| (RequestKind::Any, items)).collect(),
                &mut progress,
            )
            .await;
            busy = std::mem::take(&mut progress.busy);
            busy.append(&mut progress.failed);
            // The next round waits for another name.
            busy.sort_by_key(|item| item.name() == head.name());
            let crowded = std::mem::take(&mut progress.crowded);
            if progress.answers.len() > answered || crowded && env.now() < crowded_until {
                (backoff, until) = (ROW_BACKOFF, env.now() + patience);
            } else if env.now() < until {
                // The time for which the server has waited counts towards the pause.
                let next = began + backoff.next_delay();
                if env.now() < next {
                    env.clock.sleep_until(next).await;
                }
            } else {
                let why = if crowded { error::crowded } else { error::row_locked };
                let why = progress.conflict.take().unwrap_or_else(|| why(&self.context.address));
                progress.fail(&busy, &self.context.explain(&session.connection.client, why).await);
                break;
            }
        }
        progress.answers
    }

    /// Sends statements without waiting for the answers in between. The tries among a list's items follow in their own statement.
    async fn send_all<'a>(
        self: &Arc<Self>,
        session: &Arc<Session>,
        lists: Vec<(RequestKind, Vec<Item<'a>>)>,
        progress: &mut Progress<'a>,
    ) {
        let mut statements = Vec::new();
        for (kind, items) in lists {
            let (mut tries, others): (Vec<_>, Vec<_>) = items.into_iter().partition(Item::is_try);
            tries.sort_by(|one, other| one.name().cmp(other.name()));
            statements
                .extend([(kind, others), (kind, tries)].into_iter().filter(|(_, items)| !items.is_empty()));
        }
        let sent = self.context.env.now();
        let results = join_all(statements.iter().map(|(kind, items)| self.send(session, *kind, items))).await;
        for ((kind, items), result) in statements.into_iter().zip(results) {
            match result {
                Ok(Ok(Reply { skipped: Some(why), .. })) => {
                    self.skipped_at.store(self.context.env.now().as_nanos(), Ordering::Relaxed);
                    progress.crowded |= why == Skipped::Crowded;
                    progress.blocked(items);
                }
                Ok(Ok(reply)) => {
                    let (busy, done): (Vec<Item<'_>>, Vec<Item<'_>>) = items
                        .into_iter()
                        .partition(|item| reply.busy.iter().any(|name| name == item.name().as_str()));
                    self.settle(&done, &reply, sent, &mut progress.answers);
                    progress.busy.extend(busy);
                }
                Ok(Err(e)) if error::is_conflict(&e) => {
                    progress.conflict = Some(self.failure(session, e));
                    progress.blocked(items);
                }
                // A repeated leave could report the claim that it has removed as missing.
                Ok(Err(e)) if error::may_follow_commit(&e) && items.iter().any(Item::is_leave) => {
                    progress.fail(&items, &self.failure(session, e));
                }
                Ok(Err(e)) if error::is_of_one(&e) && (kind != RequestKind::Any || !is_one_lock(&items)) => {
                    progress.failed.extend(items);
                }
                Ok(Err(e)) => progress.fail(&items, &self.failure(session, e)),
                Err(why) => progress.fail(&items, &why),
            }
        }
    }

    /// Converts the error of a statement.
    fn failure(&self, session: &Session, cause: tokio_postgres::Error) -> Error {
        let is_unknown = session.checked.has_procedure && error::may_follow_commit(&cause);
        let error = session.connection.error("request", &self.context.address, cause);
        if is_unknown { error.with_outcome(Outcome::Unknown) } else { error }
    }

    /// One statement; the inner error is the database's own. If the database behind the connection has changed, the statement
    /// did nothing and is sent again on a new session.
    async fn send(
        &self,
        session: &Arc<Session>,
        kind: RequestKind,
        items: &[Item<'_>],
    ) -> Result<PgResult<Reply>> {
        let me = if self.hears { self.context.channel.as_str() } else { "" };
        let is_single = matches!(items, [item] if !self.waiters().is_contended(item.name()));
        let mut replacement = None;
        loop {
            let session = replacement.as_ref().unwrap_or(session);
            let request = (kind, is_single, me, self.context.db.highest_token());
            let answer = {
                let work = pin!(request::work(&session.connection.client, &session.work, request, items));
                self.pool.answer("request", session, work).await?
            };
            match answer {
                Err(e) if error::is_of_the_server(&e) => {
                    let error = self.failure(session, e);
                    self.pool.forget(session);
                    return Err(error);
                }
                Ok(Reply { skipped: Some(Skipped::Changed), .. }) => {}
                Err(e) if error::is_unprepared(&e) => {}
                Err(e) if error::is_dropped(&e) && replacement.is_none() => {}
                done => return Ok(done),
            }
            if replacement.is_some() {
                return Err(error::unstable("request", &self.context.address));
            }
            replacement = Some(Box::pin(self.pool.replace(session)).await?);
        }
    }

    /// Converts the reply to items that were `sent` then, and notifies the new holders.
    fn settle(self: &Arc<Self>, items: &[Item<'_>], reply: &Reply, sent: Moment, answers: &mut Answers) {
        let (mut has_work, now) = (false, self.context.env.now());
        let mut waiters = self.waiters();
        for item in items {
            let (name, id) = (item.name(), item.id());
            let mut status = reply.statuses.get(&id).cloned();
            if let Some(Status::Queued(queued)) = &mut status {
                // A reply that is older than a try of the claim must not restore its local handoff.
                queued.behind.take_if(|_| waiters.is_tried(name, id));
            }
            let standing = self.standing(item, status.as_ref(), now);
            has_work |= match (&standing, status) {
                (Standing::Queued { .. }, Some(Status::Queued(Queued { handoffs, token, .. }))) => {
                    if let Some(token) = token {
                        self.context.acknowledge(id, token, (sent, now));
                    }
                    waiters.waits(name, id, handoffs, !matches!(item, Item::Refresh(_)), (sent, now))
                }
                _ => waiters.remove(name, id, now),
            };
            answers.insert(id, Ok(standing));
        }
        drop(waiters);
        if has_work {
            self.wake_watcher();
        }
        self.hand_over(&reply.successors);
    }

    fn standing(&self, item: &Item<'_>, status: Option<&Status>, now: Moment) -> Standing {
        let ttl = match item {
            Item::Join(claim) | Item::Try(claim) => claim.ttl,
            Item::Refresh(ask) => ask.ttl,
            Item::Leave(_) => Duration::ZERO,
        };
        match status {
            None | Some(Status::Missing) => {
                self.context.handoff.gone(item.id());
                if status.is_some() && item.is_leave() { MISSING } else { Standing::Gone }
            }
            Some(Status::Refused(why)) => {
                self.context.handoff.gone(item.id());
                Standing::Refused(why.clone())
            }
            Some(&Status::Held(token)) => {
                self.context.db.saw_token(token.get().cast_signed());
                Standing::Held { token, ttl }
            }
            Some(&Status::Queued(Queued { behind, token: position, foreign: false, .. }))
                if self.context.config.local_handoff
                    && let Some(token) = self.context.handoff.waits(item.id(), behind, now)
                    && position.is_none_or(|position| position == token) =>
            {
                Standing::Held { token, ttl: ttl.min(WAITING_TTL_MAX) }
            }
            Some(&Status::Queued(Queued { ahead, mut look_again, foreign, .. })) => {
                if foreign {
                    self.context.handoff.cut_off(item.id());
                }
                if foreign && ahead == 1 {
                    look_again = look_again.min(LOOK_FOREIGN);
                }
                Standing::Queued { ahead, ttl: ttl.min(WAITING_TTL_MAX), look_again }
            }
        }
    }
}

fn chars(item: &Item<'_>) -> usize {
    item.name().as_str().chars().count()
}

fn name_too_long(item: &Item<'_>, max: usize) -> Error {
    let message = format!(
        "the name has {} characters, but the column `lock_name` allows {max}; choose a shorter name, or widen the column",
        chars(item)
    );
    Error::new(ErrorKind::InvalidInput, "request", message).with("lock", item.name())
}
