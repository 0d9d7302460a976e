//! What callers ask, put together for the database, and its answers taken apart.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use hashbrown::{HashMap, HashSet};
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::engine::Refusal;
use leasehold_core::kit::sql_table::{Answer, Op};
use leasehold_core::ledger::QUEUE_CLAIMS_MAX;
use leasehold_core::{ClaimId, Error, ErrorKind, Result, Standing};

use crate::connection::{ConnectionSlot, Session};
use crate::engine::Inner;
use crate::error;
use crate::wire::{self, Item, Reply, RequestKind, Statements, Status};

/// So many requests of one name each cost less than one of all of them by [`RequestKind::Any`].
const FEW: usize = 6;
/// How often those look whom nobody tells: all where nobody listens, and the first behind another client's lock.
pub(crate) const LOOK_UNTOLD: Duration = Duration::from_millis(500);
const LOOK_FOREIGN: Duration = Duration::from_millis(250);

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
    /// For a moment at the most, on this connection slot.
    None(usize),
    /// For a while, on a connection where that is in nobody's way.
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
            RowWait::None(slot) => inner.ask(slot, &these).await,
            RowWait::Some => inner.wait(these).await,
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

/// Shares items out among requests. What is asked of a lock alone and is simple goes together, what is asked of the same
/// lock is a request each, if these are few, and all else goes together. So it does behind a pooler.
fn requests<'a>(items: &[Item<'a>], session: &Session) -> Vec<(RequestKind, Vec<Item<'a>>)> {
    let mut named: HashMap<&str, Vec<Item<'a>>> = HashMap::with_capacity(items.len());
    for item in items {
        named.entry(item.name().as_str()).or_default().push(*item);
    }
    let (mut locks, mut unlocks, mut lines, mut rest) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for items in named.into_values() {
        match &items[..] {
            _ if matches!(session.work, Statements::Text(_)) => rest.extend(items),
            [item] => match item.way_alone(session.checked.limits.owner) {
                RequestKind::Lock => locks.push(*item),
                RequestKind::Unlock => unlocks.push(*item),
                _ => rest.push(*item),
            },
            several if several.iter().all(Item::is_of_one_queue) => lines.push(items),
            _ => rest.extend(items),
        }
    }
    if lines.len() > FEW {
        rest.extend(lines.drain(..).flatten());
    }
    // Who has to wait for somebody who puts the same rows must have put those before.
    locks.sort_unstable_by(|one, other| one.name().cmp(other.name()));
    let mut requests: Vec<_> = lines.into_iter().map(|items| (RequestKind::Queue, items)).collect();
    requests.extend([(RequestKind::Lock, locks), (RequestKind::Unlock, unlocks), (RequestKind::Any, rest)]);
    requests.retain(|(_, items)| !items.is_empty());
    requests
}

/// Answers by claim.
type Answers = HashMap<ClaimId, Result<Standing>>;

impl Inner {
    /// Asks about claims none of which is named twice, and waits for nobody for long. Who is not answered has to.
    async fn ask(self: &Arc<Self>, slot: usize, items: &[Item<'_>]) -> Answers {
        let (slot, session) = match self.session(slot).await {
            Ok(there) => there,
            Err(why) => return items.iter().map(|item| (item.id(), Err(why.clone()))).collect(),
        };
        let name_max = session.checked.limits.name;
        let (fit, too_long): (Vec<Item<'_>>, Vec<Item<'_>>) =
            items.iter().copied().partition(|item| chars(item) <= name_max);
        let mut answers: Answers =
            too_long.iter().map(|item| (item.id(), Err(name_too_long(item, name_max)))).collect();
        let asked = join_all(requests(&fit, &session).into_iter().map(|(way, items)| {
            let session = &session;
            async move { (self.tell(slot, session, way, &items).await, items) }
        }));
        let (mut busy, mut failed) = (Vec::new(), Vec::new());
        for (told, items) in asked.await {
            self.take(told, items, &mut answers, &mut busy, &mut failed);
        }
        if !failed.is_empty() {
            // Mostly somebody has put a row and not committed it: all but that one are answered.
            let told = self.tell(slot, &session, RequestKind::Any, &failed).await;
            self.take(told, failed, &mut answers, &mut busy, &mut Vec::new());
        }
        answers
    }

    /// A session of this connection slot, or of the first where the database takes no more connections.
    async fn session(&self, slot: usize) -> Result<(&ConnectionSlot, Arc<Session>)> {
        let (own, first) = (&self.slots[slot], &self.slots[0]);
        match own.session().await {
            Err(_) if slot > 0 => Ok((first, first.session().await?)),
            session => Ok((own, session?)),
        }
    }

    /// Takes in what came of one statement: which items are answered, whose rows are busy, and which are to be asked for
    /// alone.
    fn take<'a>(
        self: &Arc<Self>,
        told: std::result::Result<Reply, BatchError>,
        items: Vec<Item<'a>>,
        answers: &mut Answers,
        busy: &mut Vec<Item<'a>>,
        alone: &mut Vec<Item<'a>>,
    ) {
        match told {
            Ok(told) => {
                let (skipped, done): (Vec<Item<'_>>, Vec<Item<'_>>) = items
                    .into_iter()
                    .partition(|item| told.busy.iter().any(|name| name == item.name().as_str()));
                self.settle(&done, &told, answers);
                busy.extend(skipped);
            }
            Err(BatchError::OfOne) => alone.extend(items),
            Err(BatchError::Failed(why)) => {
                answers.extend(items.iter().map(|item| (item.id(), Err(why.clone()))));
            }
        }
    }

    /// Asks again for names whose rows somebody else had in hand. One of them is waited for. Whoever had it mostly had the
    /// others too, in the same transaction, so these go together behind it: a statement for each would wait for the disk
    /// each time, and where many clients want the same locks nobody would be answered in time.
    async fn wait<'a>(self: &Arc<Self>, mut busy: Vec<Item<'a>>) -> Answers {
        let (mut answers, mut alone) = (Answers::new(), Vec::new());
        while let Some(&head) = busy.first() {
            let (first, rest): (Vec<_>, Vec<_>) = busy.drain(..).partition(|item| item.name() == head.name());
            let together = async {
                if rest.is_empty() {
                    return Ok(Reply::default());
                }
                self.tell_patient(&rest).await
            };
            let (one, others) = join(self.patiently(&first), together).await;
            let kept = one.as_ref().err().filter(|why| why.is_transient()).cloned();
            self.take(one.map_err(BatchError::Failed), first, &mut answers, &mut busy, &mut alone);
            self.take(others, rest, &mut answers, &mut busy, &mut alone);
            if let Some(why) = kept
                && !busy.is_empty()
            {
                // Somebody keeps that one. The others are not waited for as long; of those that many want, one may have been
                // in hand at the very moment.
                let again = std::mem::take(&mut busy);
                let told = self.tell_patient(&again).await;
                self.take(told, again, &mut answers, &mut busy, &mut alone);
                answers.extend(busy.drain(..).map(|item| (item.id(), Err(why.clone()))));
            }
        }
        self.one_by_one(&alone, &mut answers).await;
        answers
    }

    /// A statement for each name, on a connection of its own, where it may wait for a row without being in anybody's way.
    async fn one_by_one(self: &Arc<Self>, items: &[Item<'_>], answers: &mut Answers) {
        let mut by_name: HashMap<&str, Vec<Item<'_>>> = HashMap::new();
        for item in items {
            by_name.entry(item.name().as_str()).or_default().push(*item);
        }
        let asked = join_all(by_name.into_values().map(|items| async {
            let told = self.patiently(&items).await;
            (items, told)
        }));
        for (items, told) in asked.await {
            match told {
                Ok(told) => self.settle(&items, &told, answers),
                Err(why) => answers.extend(items.iter().map(|item| (item.id(), Err(why.clone())))),
            }
        }
    }

    /// Where rows are waited for; where the database takes no more connections, all who look wait behind it.
    async fn patient(&self) -> Result<(&ConnectionSlot, Arc<Session>)> {
        match self.patient.session().await {
            Err(_) => Ok((&self.side, self.side.session().await?)),
            session => Ok((&self.patient, session?)),
        }
    }

    async fn tell_patient(&self, items: &[Item<'_>]) -> std::result::Result<Reply, BatchError> {
        let (slot, session) = self.patient().await.map_err(BatchError::Failed)?;
        self.tell(slot, &session, RequestKind::Any, items).await
    }

    async fn patiently(&self, items: &[Item<'_>]) -> Result<Reply> {
        let (slot, session) = self.patient().await?;
        let until = self.context.env.now() + self.context.config.timeout;
        loop {
            match self.try_tell(slot, &session, RequestKind::Blocking, items).await? {
                Ok(told) => return Ok(told),
                Err(e) if error::is_passing(&e) && self.context.env.now() < until => {}
                Err(e) => return Err(error::request("request", &self.context.address, e)),
            }
        }
    }

    async fn tell(
        &self,
        slot: &ConnectionSlot,
        session: &Arc<Session>,
        way: RequestKind,
        items: &[Item<'_>],
    ) -> std::result::Result<Reply, BatchError> {
        match self.try_tell(slot, session, way, items).await.map_err(BatchError::Failed)? {
            Ok(told) => Ok(told),
            Err(e) if error::is_of_one(&e) => Err(BatchError::OfOne),
            Err(e) => Err(BatchError::Failed(error::request("request", &self.context.address, e))),
        }
    }

    /// One statement; the inner error is the database's own. If the database behind the connection has changed, the statement
    /// did nothing and is sent again on a new session.
    async fn try_tell(
        &self,
        slot: &ConnectionSlot,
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
                    slot.forget(session);
                    return Err(error::late("request", &self.context.address));
                }
                Some(Err(e)) if error::is_of_the_server(&e) => {
                    let error = session.connection.error("request", &self.context.address, e);
                    slot.forget(session);
                    return Err(error);
                }
                Some(Ok(Reply { changed: true, .. })) => {}
                Some(Err(e)) if error::is_unprepared(&e) => {}
                Some(done) => return Ok(done),
            }
            if replacement.is_some() {
                return Err(error::unstable("request", &self.context.address));
            }
            replacement = Some(Box::pin(slot.replace(session)).await?);
        }
    }

    /// Takes the answers to these items apart, and tells those who hold now.
    fn settle(self: &Arc<Self>, items: &[Item<'_>], told: &Reply, answers: &mut Answers) {
        let (mut queued, now) = (false, self.context.env.now());
        for item in items {
            let ttl = match item {
                Item::Join(claim) => claim.ttl,
                Item::Refresh(ask) => ask.ttl,
                Item::Leave(_) => Duration::ZERO,
            };
            let standing = match told.stands.get(&item.id()) {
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
                Some(Status::Queued { ahead, look_again, foreign, .. }) => {
                    queued = true;
                    if *foreign {
                        self.context.handoff.cut_off(item.id());
                    }
                    let mut look_again = *look_again;
                    if *foreign && *ahead == 1 {
                        look_again = look_again.min(LOOK_FOREIGN);
                    }
                    if !self.hears {
                        look_again = look_again.min(LOOK_UNTOLD);
                    }
                    Standing::Queued { ahead: *ahead, ttl: ttl.min(WAITING_TTL_MAX), look_again }
                }
            };
            answers.insert(item.id(), Ok(standing));
        }
        self.hand_over(&told.successors);
        if queued {
            self.listen();
        }
    }
}

/// Why nothing of a statement was done.
enum BatchError {
    /// Each name is to be asked for alone.
    OfOne,
    Failed(Error),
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
