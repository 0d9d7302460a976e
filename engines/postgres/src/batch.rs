//! What callers ask, put together for the database, and its answers taken apart.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use hashbrown::{HashMap, HashSet};
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::engine::Refusal;
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::sql_table::{Answer, Op};
use leasehold_core::ledger::QUEUE_CLAIMS_MAX;
use leasehold_core::{ClaimId, Error, ErrorKind, Moment, Name, Result, Standing};

use crate::connection::Session;
use crate::engine::Inner;
use crate::error;
use crate::wire::{self, Item, Reply, RequestKind, Statements, Status};

/// So many requests of one name each cost less than one of all of them by [`RequestKind::Any`].
const FEW: usize = 6;
/// How often the first waiter behind another program's lock is refreshed, because that program notifies nobody.
const LOOK_FOREIGN: Duration = Duration::from_millis(250);
/// How long a request is repeated while its row stays locked, and the pauses, in which the connection serves other locks.
const ROW_WAIT: Duration = Duration::from_secs(1);
const ROW_BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

fn items(op: &Op) -> impl Iterator<Item = Item<'_>> {
    let (joins, refreshes, leaves): (&[_], &[_], &[_]) = match op {
        Op::Join(claims) => (claims, &[], &[]),
        Op::Refresh(asks) => (&[], asks, &[]),
        Op::Leave(asks) => (&[], &[], asks),
    };
    let others = refreshes.iter().map(Item::Refresh).chain(leaves.iter().map(Item::Leave));
    joins.iter().map(Item::Join).chain(others)
}

/// Whether rows that somebody else has in hand are waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowWait {
    /// For one statement, in this lane.
    None(usize),
    /// For up to [`ROW_WAIT`].
    Some,
}

/// Does what is asked, in as few statements as can be, which are sent together.
pub(crate) async fn run(inner: &Arc<Inner>, patience: RowWait, ops: Vec<Op>) -> Vec<Answer> {
    let items: Vec<Item<'_>> = ops.iter().flat_map(items).collect();
    let mut answers: Vec<Option<Result<Standing>>> = Vec::new();
    answers.resize_with(items.len(), || None);
    // Who comes behind somebody who has to wait for the same lock does so too, and is not waited for once more after that one was
    // in vain.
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
    let mut answers = answers.into_iter();
    ops.into_iter()
        .map(|op| {
            let standings = answers.by_ref().take(op.size()).collect();
            op.answered(standings)
        })
        .collect()
}

/// Cuts a list so that no claim is named twice in a piece: within one statement leaves come first, and what is asked of
/// a claim first must be done first.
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

/// Divides items among statements. Simple requests for distinct locks go together. A lock with several requests or with a long
/// queue gets its own statement, which can take a fast path, if there are few such locks. All else goes together.
fn requests<'a>(
    items: &[Item<'a>],
    session: &Session,
    is_long: impl Fn(&Name) -> bool,
) -> Vec<(RequestKind, Vec<Item<'a>>)> {
    let is_pooled = matches!(session.work, Statements::Text { .. });
    let (mut locks, mut unlocks, mut lines, mut rest) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for items in by_name(items) {
        let kind = match &items[..] {
            _ if is_pooled => RequestKind::Any,
            [item] => item.way_alone(session.checked.limits.owner),
            several if several.iter().all(Item::is_of_one_queue) => RequestKind::Queue,
            _ => RequestKind::Any,
        };
        match kind {
            RequestKind::Lock => locks.extend(items),
            RequestKind::Unlock => unlocks.extend(items),
            RequestKind::Any if !is_long(items[0].name()) => rest.extend(items),
            RequestKind::Queue | RequestKind::Any => lines.push((kind, items)),
        }
    }
    if lines.len() > FEW {
        rest.extend(lines.drain(..).flat_map(|(_, items)| items));
    }
    // Inserts in name order cannot deadlock.
    locks.sort_unstable_by(|one, other| one.name().cmp(other.name()));
    lines.extend([(RequestKind::Lock, locks), (RequestKind::Unlock, unlocks), (RequestKind::Any, rest)]);
    lines.retain(|(_, items)| !items.is_empty());
    lines
}

/// The items of each lock, in order.
fn by_name<'a>(items: &[Item<'a>]) -> Vec<Vec<Item<'a>>> {
    let mut named: HashMap<&str, Vec<Item<'a>>> = HashMap::with_capacity(items.len());
    for item in items {
        named.entry(item.name().as_str()).or_default().push(*item);
    }
    named.into_values().collect()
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
}

impl Progress<'_> {
    fn fail(&mut self, items: &[Item<'_>], why: &Error) {
        self.answers.extend(items.iter().map(|item| (item.id(), Err(why.clone()))));
    }
}

impl Inner {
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
        let requests = requests(&fit, &session, |name| self.waiters().is_long(name));
        self.send_all(&session, requests, &mut progress).await;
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
        while let Some(&head) = busy.first() {
            let answered = progress.answers.len();
            let session = match self.pool.main().await {
                Ok(session) => session,
                Err(why) => {
                    progress.fail(&busy, &why);
                    break;
                }
            };
            let (first, rest): (Vec<_>, Vec<_>) = busy.iter().partition(|item| item.name() == head.name());
            let round = [first, rest].into_iter().filter(|items| !items.is_empty());
            self.send_all(&session, round.map(|items| (RequestKind::Any, items)).collect(), &mut progress)
                .await;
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
            if progress.answers.len() > answered {
                (backoff, until) = (ROW_BACKOFF, env.now() + patience);
            } else if env.now() < until {
                env.clock.sleep_until(env.now() + backoff.next_delay()).await;
            } else {
                let why =
                    progress.conflict.take().unwrap_or_else(|| error::row_locked(&self.context.address));
                progress.fail(&busy, &why);
                break;
            }
        }
        progress.answers
    }

    /// Sends statements without waiting for the answers in between.
    async fn send_all<'a>(
        self: &Arc<Self>,
        session: &Arc<Session>,
        requests: Vec<(RequestKind, Vec<Item<'a>>)>,
        progress: &mut Progress<'a>,
    ) {
        let sent = self.context.env.now();
        let results = join_all(requests.iter().map(|(kind, items)| self.send(session, *kind, items))).await;
        for ((kind, items), result) in requests.into_iter().zip(results) {
            let is_alone = || items.iter().all(|item| item.name() == items[0].name());
            match result {
                Ok(Ok(reply)) => {
                    let (busy, done): (Vec<Item<'_>>, Vec<Item<'_>>) = items
                        .into_iter()
                        .partition(|item| reply.busy.iter().any(|name| name == item.name().as_str()));
                    self.settle(&done, &reply, sent, &mut progress.answers);
                    progress.busy.extend(busy);
                }
                Ok(Err(e)) if error::is_conflict(&e) && is_alone() => {
                    progress.conflict = Some(error::request("request", &self.context.address, e));
                    progress.busy.extend(items);
                }
                Ok(Err(e)) if error::is_of_one(&e) && (kind != RequestKind::Any || !is_alone()) => {
                    progress.failed.extend(items);
                }
                Ok(Err(e)) => progress.fail(&items, &error::request("request", &self.context.address, e)),
                Err(why) => progress.fail(&items, &why),
            }
        }
    }

    /// One statement; the inner error is the database's own. If the database behind the connection has changed, the statement
    /// did nothing and is sent again on a new session.
    async fn send(
        &self,
        session: &Arc<Session>,
        way: RequestKind,
        items: &[Item<'_>],
    ) -> Result<std::result::Result<Reply, tokio_postgres::Error>> {
        let me = if self.hears { self.context.channel.as_str() } else { "" };
        let mut replacement = None;
        loop {
            let session = replacement.as_ref().unwrap_or(session);
            let request = (way, me, self.context.highest_token());
            let work = wire::work(&session.connection.client, &session.work, request, items);
            match self.context.in_time(work).await {
                None => {
                    self.pool.forget(session);
                    return Err(error::late("request", &self.context.address));
                }
                Some(Err(e)) if error::is_of_the_server(&e) => {
                    let error = session.connection.error("request", &self.context.address, e);
                    self.pool.forget(session);
                    return Err(error);
                }
                Some(Ok(Reply { changed: true, .. })) => {}
                Some(Err(e)) if error::is_unprepared(&e) => {}
                Some(done) => return Ok(done),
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
            let (name, id, standing) = (item.name(), item.id(), self.standing(item, reply, now));
            has_work |= match standing {
                Standing::Queued { ahead, .. } => {
                    waiters.waits(name, id, ahead, matches!(item, Item::Join(_)), (sent, now))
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

    fn standing(&self, item: &Item<'_>, reply: &Reply, now: Moment) -> Standing {
        let ttl = match item {
            Item::Join(claim) => claim.ttl,
            Item::Refresh(ask) => ask.ttl,
            Item::Leave(_) => Duration::ZERO,
        };
        match reply.stands.get(&item.id()) {
            None => {
                self.context.handoff.gone(item.id());
                Standing::Gone
            }
            Some(Status::Held(token)) => {
                self.context.saw_token(token.get().cast_signed());
                Standing::Held { token: *token, ttl }
            }
            Some(Status::Capacity(current)) => Standing::Refused(Refusal::Capacity { current: *current }),
            Some(Status::Full) => Standing::Refused(Refusal::QueueFull { max: QUEUE_CLAIMS_MAX as u32 }),
            Some(Status::Queued { behind, foreign: false, .. })
                if self.context.config.local_handoff
                    && let Some(token) = self.context.handoff.waits(item.id(), *behind, now) =>
            {
                Standing::Held { token, ttl: ttl.min(WAITING_TTL_MAX) }
            }
            Some(&Status::Queued { ahead, mut look_again, foreign, .. }) => {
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
