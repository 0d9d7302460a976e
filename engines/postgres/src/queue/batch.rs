//! Divides a batch of requests among statements, sends them, and retries those that found a row locked.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use hashbrown::{HashMap, HashSet};
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::handoff::WaitRequest;
use leasehold_core::kit::sql_table::{Answer, MISSING, Request};
use leasehold_core::{Batch, Claim, ClaimId, Error, ErrorKind, Moment, Name, Outcome, Result, Standing};

use crate::connection::Session;
use crate::error::{self, PgResult};
use crate::queue::Inner;
use crate::wire::reply::{Queued, Reply, Skipped, Status};
use crate::wire::request::{self, Item, RequestKind};

/// Each contended lock gets its own statement if a batch has at most this many of them. With more, one general statement for
/// all of them costs less.
const SEPARATE_MAX: usize = 6;
/// How often the first waiter behind another program's lock is refreshed. It must poll, because that program sends no
/// notification when it releases the lock.
const FOREIGN_POLL: Duration = Duration::from_millis(250);
/// How long a request is retried while another transaction keeps its row locked, and the pauses between the retries. During
/// a pause, the connection serves other locks.
const ROW_WAIT: Duration = Duration::from_secs(1);
const ROW_BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

/// How long a batch waits for rows that another transaction has locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowWait {
    /// The batch is sent once, in the lane with this index. A request whose row is locked gets no result.
    Once(usize),
    /// Requests whose rows are locked are retried, for up to [`ROW_WAIT`].
    Retry,
}

/// Runs a batch in as few statements as possible, which are pipelined.
pub(crate) async fn run(inner: &Arc<Inner>, row_wait: RowWait, requests: Vec<Request>) -> Vec<Answer> {
    let mut items = Vec::with_capacity(requests.len());
    for request in &requests {
        match request {
            Request::Join(claims) => items.extend(claims.iter().map(Item::Join)),
            Request::Refresh(batch) => items.extend(batch.iter().map(Item::Refresh)),
            Request::Leave(batch) => items.extend(batch.iter().map(Item::Leave)),
            Request::Try(claims) => items.extend(claims.iter().map(|claim| inner.begin_try(claim))),
        }
    }
    let mut answers: Vec<Option<Result<Standing>>> = Vec::new();
    answers.resize_with(items.len(), || None);
    // The locks for which an item was skipped (`None`) or has run out of retries (the error). Later items of such a lock are
    // not sent and get the same result, so that they cannot overtake the earlier item.
    let mut stopped: HashMap<_, Option<Error>> = HashMap::new();
    for mut round in rounds(&items) {
        round.retain(|&at| match stopped.get(items[at].name()) {
            Some(why) => {
                answers[at] = why.clone().map(Err);
                false
            }
            None => true,
        });
        let sending: Vec<Item<'_>> = round.iter().map(|&at| items[at]).collect();
        let mut replies = match row_wait {
            RowWait::Once(lane) => inner.send_once(lane, &sending).await,
            RowWait::Retry => Box::pin(inner.retry_busy(sending)).await,
        };
        for at in round {
            answers[at] = replies.remove(&items[at].id());
            match &answers[at] {
                None => stopped.insert(items[at].name(), None),
                Some(Err(why)) if row_wait == RowWait::Retry && why.is_transient() => {
                    stopped.insert(items[at].name(), Some(why.clone()))
                }
                Some(_) => None,
            };
        }
    }
    drop(stopped);
    let mut results = items.iter().zip(answers);
    let mut standings_of = |request: &Request| -> Batch<_> {
        let standing = |(item, answer): (&Item<'_>, _)| match answer {
            // This try was sent as a join because its claim had received a local handoff, but the claim has since lost that
            // queue position. Forget the handoff and return no result, so that the request is repeated as a real try.
            Some(Ok(Standing::Queued { .. })) if matches!(item, Item::GrantedTry(_)) => {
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

/// Splits the items into consecutive rounds in which no claim occurs twice, and returns their indexes. A statement applies
/// its leaves first, so it could reorder two requests for the same claim.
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

/// Divides items among statements. Simple joins of distinct locks share one statement, and simple releases share another. A
/// lock that has several joins and releases, or a long queue, gets its own statement, because the server has a fast path for
/// a single lock. That is done for at most [`SEPARATE_MAX`] locks. All other items share one general statement.
fn statements<'a>(
    items: &[Item<'a>],
    session: &Session,
    may_be_fast: bool,
    is_long: impl Fn(&Name) -> bool,
) -> Vec<(RequestKind, Vec<Item<'a>>)> {
    let may_be_fast = may_be_fast && session.checked.has_fast_paths && session.statements.has_fast_paths();
    let (mut locks, mut unlocks, mut queues, mut rest) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for items in by_name(items) {
        let kind = match &items[..] {
            [item] if may_be_fast => item.fast_path_kind(session.checked.limits.owner),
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
    if queues.len() > SEPARATE_MAX {
        rest.extend(queues.drain(..).flat_map(|(_, items)| items));
    }
    // Sort by name, because transactions that insert their rows in the same order cannot deadlock.
    locks.sort_unstable_by(|one, other| one.name().cmp(other.name()));
    queues.extend([(RequestKind::Lock, locks), (RequestKind::Unlock, unlocks), (RequestKind::Any, rest)]);
    queues
}

/// Groups the items by lock, keeping their order within each lock.
fn by_name<'a>(items: &[Item<'a>]) -> Vec<Vec<Item<'a>>> {
    let mut named: HashMap<&str, Vec<Item<'a>>> = HashMap::with_capacity(items.len());
    for item in items {
        named.entry(item.name().as_str()).or_default().push(*item);
    }
    named.into_values().collect()
}

/// Whether all items are for the same lock.
fn one_lock(items: &[Item<'_>]) -> bool {
    items.iter().all(|item| item.name() == items[0].name())
}

/// The result for each claim.
type Answers = HashMap<ClaimId, Result<Standing>>;

/// The state of a batch: which items have a result, and which must be sent again.
#[derive(Default)]
struct Progress<'a> {
    answers: Answers,
    /// Items to retry because another transaction has locked their rows.
    busy: Vec<Item<'a>>,
    /// Items whose statement has failed as a whole, although only one of its locks may be the cause.
    failed: Vec<Item<'a>>,
    /// The latest error that another transaction has caused.
    conflict: Option<Error>,
    /// Whether a statement gave up because it waited too long behind other leasehold requests.
    crowded: bool,
}

impl<'a> Progress<'a> {
    /// Records, for a retry, the items of a statement that another transaction has blocked. If the statement covered several
    /// locks, it is not known which of them is busy.
    fn blocked(&mut self, items: Vec<Item<'a>>) {
        if one_lock(&items) { &mut self.busy } else { &mut self.failed }.extend(items);
    }

    /// Records an error. If an earlier attempt's outcome is unknown, so is this one's.
    fn fail(&mut self, items: &[Item<'_>], why: &Error) {
        for item in items {
            let is_unknown = matches!(self.answers.get(&item.id()), Some(Err(earlier)) if earlier.outcome() == Outcome::Unknown);
            let outcome = if is_unknown { Outcome::Unknown } else { why.outcome() };
            self.answers.insert(item.id(), Err(why.clone().with_outcome(outcome)));
        }
    }
}

impl Inner {
    /// Builds the item for a try. If the database finds the try's claim waiting, it removes the claim, so that claim must
    /// not receive a local handoff from now on. A claim that has already been granted the lock must stay in the queue.
    fn begin_try<'a>(&self, claim: &'a Claim) -> Item<'a> {
        let (mut waiters, handoff) = (self.waiters(), &self.context.handoff);
        if waiters.begin_try(&claim.name, claim.id) {
            handoff.cut_off(claim.id);
        }
        match handoff.waits(claim.id, None, self.context.env.now()) {
            Some(_) => Item::GrantedTry(claim),
            None => Item::Try(claim),
        }
    }

    /// Sends items, in which no claim may occur twice, on a lane's connection. An item whose row is locked gets no result,
    /// and must be passed to [`retry_busy`](Self::retry_busy).
    async fn send_once(self: &Arc<Self>, lane: usize, items: &[Item<'_>]) -> Answers {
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
        let statements =
            statements(&fit, &session, self.fast_paths.are_on(), |name| self.waiters().is_long(name));
        self.send_all(&session, statements, &mut progress).await;
        if !progress.failed.is_empty() {
            // The usual cause is that another transaction has an uncommitted row for one of the locks. The general function
            // skips that lock and serves the others. It also serves the items that a fast path has declined.
            let again = vec![(RequestKind::Any, std::mem::take(&mut progress.failed))];
            Box::pin(self.send_all(&session, again, &mut progress)).await;
        }
        progress.answers
    }

    /// Retries items whose rows were locked, until each has a result or an error.
    ///
    /// The server waits for a locked row only in a statement for a single lock. So each round sends one lock in its own
    /// statement, followed by one statement for all the others. Usually the same transaction has locked all the rows, so one
    /// wait is enough, and a statement for each lock would cost a flush for each.
    async fn retry_busy(self: &Arc<Self>, mut busy: Vec<Item<'_>>) -> Answers {
        let (env, row_wait) = (&self.context.env, ROW_WAIT.min(self.context.config.timeout));
        let (mut progress, mut backoff, mut until) = (Progress::default(), ROW_BACKOFF, env.now() + row_wait);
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
            let alone = alone.into_iter().map(|items| (RequestKind::Any, items)).collect();
            self.send_all(&session, alone, &mut progress).await;
            busy = std::mem::take(&mut progress.busy);
            busy.append(&mut progress.failed);
            // Move this lock's items to the end, so that the next round waits for a different lock's row.
            busy.sort_by_key(|item| item.name() == head.name());
            let crowded = std::mem::take(&mut progress.crowded);
            if progress.answers.len() > answered || crowded && env.now() < crowded_until {
                (backoff, until) = (ROW_BACKOFF, env.now() + row_wait);
            } else if env.now() < until {
                // The time for which the server has waited counts towards the pause.
                let next = began + backoff.next_delay();
                if env.now() < next {
                    env.clock.sleep_until(next).await;
                }
            } else {
                let why = if crowded { error::overloaded } else { error::row_locked };
                let why = progress.conflict.take().unwrap_or_else(|| why(&self.context.address));
                progress.fail(&busy, &self.context.explain(&session.connection.client, why).await);
                break;
            }
        }
        progress.answers
    }

    /// Sends one statement for each list, pipelined, and records the results in `progress`. A list's tries are sent in a
    /// separate statement, after its other items.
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
            let is_fast = kind != RequestKind::Any;
            let failed = |why| if is_fast { self.fast_paths.failed(why) } else { why };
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
                    self.apply_reply(&done, &reply, sent, &mut progress.answers);
                    progress.busy.extend(busy);
                }
                Ok(Err(e)) if error::is_conflict(&e) => {
                    progress.conflict = Some(self.failure(session, e));
                    progress.blocked(items);
                }
                // The statement may have committed before it failed. Do not retry it, because a repeated leave would report
                // the claim that it has already removed as missing.
                Ok(Err(e)) if error::may_follow_commit(&e) && items.iter().any(Item::is_leave) => {
                    progress.fail(&items, &failed(self.failure(session, e)));
                }
                Ok(Err(e)) if error::is_per_lock(&e) && (is_fast || !one_lock(&items)) => {
                    progress.failed.extend(items);
                }
                Ok(Err(e)) => {
                    // If the server itself has answered, the statement has ended, and no copy of it can arrive late.
                    let has_ended = e.as_db_error().is_some_and(|report| !error::ends_the_session(report));
                    let is_declined = is_fast && has_ended && error::is_final(&e);
                    let why = failed(self.failure(session, e));
                    // An unknown outcome is recorded in any case, so that it stays unless the general statement succeeds.
                    if !is_declined || why.outcome() == Outcome::Unknown {
                        progress.fail(&items, &why);
                    }
                    if is_declined {
                        progress.failed.extend(items);
                    }
                }
                Err(why) => progress.fail(&items, &failed(why)),
            }
        }
    }

    /// Converts the error of a statement. The outcome is unknown if the procedure may have committed before it failed.
    fn failure(&self, session: &Session, cause: tokio_postgres::Error) -> Error {
        let is_unknown = session.checked.has_procedure && error::may_follow_commit(&cause);
        let error = session.connection.error("request", &self.context.address, cause);
        if is_unknown { error.with_outcome(Outcome::Unknown) } else { error }
    }

    /// Sends one statement. The inner error is the driver's, which the caller classifies. If the connection now leads to a
    /// different database, or a table or prepared statement is missing, the statement did nothing and is sent once more on a
    /// new session.
    async fn send(
        &self,
        session: &Arc<Session>,
        kind: RequestKind,
        items: &[Item<'_>],
    ) -> Result<PgResult<Reply>> {
        let channel = if self.can_listen { self.context.channel.as_str() } else { "" };
        let is_single = matches!(items, [item] if !self.waiters().is_contended(item.name()));
        let mut replacement = None;
        loop {
            let session = replacement.as_ref().unwrap_or(session);
            let args = (kind, is_single, channel, self.context.db.highest_token());
            let answer = {
                let work = pin!(request::send(&session.connection.client, &session.statements, args, items));
                self.pool.await_reply("request", session, work).await?
            };
            match answer {
                Err(e) if error::needs_reconnect(&e) => {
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

    /// Applies the reply to `items`, which were sent at the time `sent`: stores each item's result in `answers`, updates
    /// this engine's waiters, and notifies the claims that the request has granted the lock to.
    fn apply_reply(self: &Arc<Self>, items: &[Item<'_>], reply: &Reply, sent: Moment, answers: &mut Answers) {
        let (mut has_work, now) = (false, self.context.env.now());
        let mut waiters = self.waiters();
        for item in items {
            let (name, id) = (item.name(), item.id());
            let mut status = reply.statuses.get(&id).cloned();
            if let Some(Status::Queued(queued)) = &mut status {
                // If a try has been sent for this claim, this reply may predate it. Drop the predecessor, so that the reply
                // does not link the claim for a local handoff again.
                queued.behind.take_if(|_| waiters.is_tried(name, id));
            }
            let standing = self.standing(item, status.as_ref(), (sent, now));
            has_work |= match (&standing, status) {
                (Standing::Queued { .. }, Some(Status::Queued(Queued { handoffs, token, .. }))) => {
                    if let Some(token) = token {
                        self.context.acknowledge(id, token, (sent, now));
                    }
                    waiters.record_waiting(name, id, handoffs, !matches!(item, Item::Refresh(_)), (sent, now))
                }
                _ => waiters.remove(name, id, now),
            };
            answers.insert(id, Ok(standing));
        }
        drop(waiters);
        if has_work {
            self.wake_watcher();
        }
        self.notify_successors(&reply.successors);
    }

    /// Converts a claim's status in a reply to its standing, and keeps the record of local handoffs up to date. A claim that
    /// the server reports as waiting is returned as held if it has already been granted the lock at that same position.
    fn standing(&self, item: &Item<'_>, status: Option<&Status>, (sent, now): (Moment, Moment)) -> Standing {
        let ttl = match item {
            Item::Join(claim) | Item::Try(claim) | Item::GrantedTry(claim) => claim.ttl,
            Item::Refresh(refresh) => refresh.ttl,
            Item::Leave(_) => Duration::ZERO,
        };
        // A granted try does not count as a join, because its reply can follow the claim's release, as that of a refresh can.
        let request =
            WaitRequest { is_join: matches!(item, Item::Join(_)), sent, ttl: ttl.min(WAITING_TTL_MAX) };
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
                    && let Some(token) =
                        self.context.handoff.waits_after(request, item.id(), behind, now)
                    && position.is_none_or(|position| position == token) =>
            {
                Standing::Held { token, ttl: request.ttl }
            }
            Some(&Status::Queued(Queued { ahead, mut look_again, foreign, .. })) => {
                if foreign {
                    self.context.handoff.cut_off(item.id());
                }
                if foreign && ahead == 1 {
                    look_again = look_again.min(FOREIGN_POLL);
                }
                Standing::Queued { ahead, ttl: request.ttl, look_again }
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
