//! The queue of one lock: the cached state of its item, and the conditional writes that change it.
//!
//! Every change applies the queue rule of `leasehold_core` to the cached state and sends one write that
//! succeeds only if the item is still in that state. A failed condition returns the current item, and the
//! change is retried on that.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hashbrown::{HashMap, HashSet};
use leasehold_core::engine::{Batch, QueueView, Refusal};
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::inbox::Inbox;
use leasehold_core::ledger::{Entry, Queue};
use leasehold_core::{
    Claim, ClaimId, Env, Hint, Leave, Mint, Moment, Name, Outcome, Refresh, Result, Standing,
};
use serde_json::{Value, json};
use tokio::sync::oneshot;

use crate::config::Layout;
use crate::connection::{Http, plain};
use crate::error::{self, Fault};
use crate::expiry::Expiry;
use crate::size;
use crate::transport::Attempts;
use crate::wire::{Item, Record, Table};

/// How often a change that somebody else was faster with is tried again at once: what is there then is best known, and
/// each refusal means that somebody got on.
const AT_ONCE: usize = 8;
/// The pause after that; it doubles, and each is drawn from nothing to it.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(4), Duration::from_millis(64));
/// After this many transient errors from the server, a join or a renewal fails. The client retries these itself, and needs
/// the server's reason before its own deadline.
const REFUSALS_MAX: u32 = 6;

/// What a caller asks of one lock.
#[derive(Clone, Debug)]
pub(crate) enum Command {
    Join(Claim),
    Refresh(Refresh),
    Leave(Leave),
}

impl Command {
    pub(crate) fn name(&self) -> &Name {
        match self {
            Self::Join(claim) => &claim.name,
            Self::Refresh(refresh) => &refresh.claim.name,
            Self::Leave(leave) => &leave.claim.name,
        }
    }

    fn id(&self) -> ClaimId {
        match self {
            Self::Join(claim) => claim.id,
            Self::Refresh(refresh) => refresh.claim.id,
            Self::Leave(leave) => leave.claim.id,
        }
    }

    fn verb(&self) -> &'static str {
        match self {
            Self::Join(_) => "lock",
            Self::Refresh(_) => "renew",
            Self::Leave(_) => "release",
        }
    }
}

/// What all lock queues of an engine share.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) http: Http,
    pub(crate) table: Table,
    pub(crate) inbox: Inbox,
    pub(crate) poll: Duration,
    pub(crate) takeover_margin: Option<Duration>,
    pub(crate) env: Env,
}

impl Context {
    /// The time of day, to be shown and to be deleted by.
    pub(crate) fn wall(&self) -> Duration {
        Duration::from_micros(self.env.clock.wall_micros())
    }

    pub(crate) async fn read(&self, operation: &'static str, name: &Name) -> Result<Item> {
        let answer = self.http.ask("GetItem", &self.table.get(name.as_str())).await.map_err(plain)?;
        match answer.get("Item") {
            Some(item) => self.item_of(operation, name, item),
            None => Ok(Item::default()),
        }
    }

    pub(crate) fn item_of(&self, operation: &'static str, name: &Name, value: &Value) -> Result<Item> {
        self.table.read(value).map_err(|why| error::not_ours(operation, name.as_str(), why))
    }
}

/// One lock.
#[derive(Debug)]
pub(crate) struct LockQueue {
    pub(crate) name: Name,
    /// The item as we have last seen it, while a claim of ours stands in it. Else anybody may have emptied the queue since,
    /// and an empty one is entered without a look at it. Whoever changes it holds this lock.
    known: tokio::sync::Mutex<Option<Item>>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    expiry: Expiry,
    /// What is to be done with the next write, and who is to hear of it.
    asked: Vec<(Vec<Command>, ReplySender)>,
    /// Our own claims that wait, as far as we know.
    waiting: HashSet<ClaimId>,
    /// When the item was last looked at for those who wait.
    looked: Moment,
}

/// Where an answer is waited for.
type ReplySender = oneshot::Sender<Result<Vec<Standing>>>;

/// What is to become of an item.
struct Plan {
    answers: Vec<Standing>,
    /// `None` if nothing is to be written.
    next: Option<Item>,
}

/// What came of the attempt to write.
enum Written {
    Yes(Value),
    /// Somebody else was faster; this is what is there now.
    Not(Item),
}

/// What came of the attempt to hold without a look.
enum Entered {
    Held(Standing, Item),
    /// Somebody is there.
    Not(Item),
}

impl LockQueue {
    pub(crate) fn new(name: Name) -> Self {
        Self { name, known: tokio::sync::Mutex::default(), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Nothing in there is left half-way by a panic.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether what is known of it may still be of use.
    pub(crate) fn matters(&self, now: Moment) -> bool {
        self.state().expiry.any_alive(now)
    }

    /// Does what is asked, in order, with one write; what was asked here meanwhile goes with the next, all of it.
    pub(crate) async fn change(&self, context: &Context, asks: Vec<Command>) -> Result<Vec<Standing>> {
        let operation = asks.first().map_or("request", Command::verb);
        let (tell, told) = oneshot::channel();
        self.state().asked.push((asks, tell));
        {
            let mut known = self.known.lock().await;
            // Empty if whoever was here before has done ours too.
            let (parts, tell): (Vec<_>, Vec<_>) = std::mem::take(&mut self.state().asked).into_iter().unzip();
            let ends: Vec<usize> = parts.iter().map(Vec::len).collect();
            let asks = parts.concat();
            let done = match asks.is_empty() {
                true => Ok(Vec::new()),
                false => {
                    let writes = match asks.iter().any(|ask| matches!(ask, Command::Leave(_))) {
                        true => Attempts::default(),
                        false => Attempts::refused_at_most(REFUSALS_MAX),
                    };
                    let done = self.change_all(context, &writes, &mut known, &asks).await;
                    done.map_err(|error| writes.with_outcome(error))
                }
            };
            let mut done = done.map(Vec::into_iter);
            for (count, tell) in ends.into_iter().zip(tell) {
                let part = match &mut done {
                    Ok(standings) => Ok(standings.by_ref().take(count).collect()),
                    Err(error) => Err(error.clone()),
                };
                // Who has gone away does not need it.
                let _ = tell.send(part);
            }
        }
        told.await.unwrap_or_else(|_| Err(error::late(operation)))
    }

    async fn change_all(
        &self,
        context: &Context,
        writes: &Attempts,
        known: &mut Option<Item>,
        asks: &[Command],
    ) -> Result<Vec<Standing>> {
        let operation = asks.first().map_or("request", Command::verb);
        let until = context.env.now() + context.http.timeout;
        // Whether we have it from an answer to this request: no "there is nothing to do" is based on anything older.
        let mut fresh = false;
        if known.is_none()
            && let [Command::Join(claim)] = asks
            && claim.raise.is_none()
        {
            match self.enter(context, writes, claim).await? {
                Entered::Held(standing, item) => {
                    let answers = vec![standing];
                    self.note(&answers, asks);
                    *known = self.keep(item);
                    return Ok(answers);
                }
                Entered::Not(found) => (*known, fresh) = (Some(found), true),
            }
        }
        let (mut backoff, mut conflicts) = (BACKOFF, 0);
        loop {
            let item = match known.take() {
                Some(item) => item,
                None => {
                    fresh = true;
                    let item = context.read(operation, &self.name).await?;
                    self.learn(context, &item, asks);
                    item
                }
            };
            let Plan { answers, next } = self.plan(context, &item, asks);
            let Some(next) = next else {
                if fresh {
                    self.note(&answers, asks);
                    *known = self.keep(item);
                    return Ok(answers);
                }
                continue;
            };
            let request = context.table.change(&self.name, &item, &next, context.wall());
            match self.write(context, writes, operation, &request, &next.revision).await? {
                Written::Yes(_) => {
                    self.learn(context, &next, asks);
                    self.note(&answers, asks);
                    *known = self.keep(next);
                    return Ok(answers);
                }
                Written::Not(found) => {
                    self.learn(context, &found, asks);
                    (*known, fresh) = (Some(found), true);
                }
            }
            conflicts += 1;
            let patient = conflicts > AT_ONCE;
            let at = context.env.now()
                + if patient { context.http.part_of(backoff.delay()) } else { Duration::ZERO };
            if at >= until {
                return Err(error::restless(operation));
            }
            if patient {
                context.env.clock.sleep_until(at).await;
                backoff.advance();
                // It would be refused again for what happened during the pause.
                *known = None;
            }
        }
    }

    /// Holds at once if the queue is empty, with one request and no look before it; else what is there.
    async fn enter(&self, context: &Context, writes: &Attempts, claim: &Claim) -> Result<Entered> {
        let revision = revision(&context.env);
        let wall = context.wall();
        let life = claim.ttl.max(claim.at_least);
        let mut record = Record {
            id: claim.id,
            weight: claim.weight,
            beat: 0,
            life: whole_millis(life),
            at_least: claim.at_least,
            token: None,
            revoked: false,
            since: u64::try_from(wall.as_millis()).unwrap_or(u64::MAX),
            seen: None,
            meta: claim.meta.clone(),
        };
        let request = context.table.enter(&self.name, &revision, claim.capacity, &record, wall);
        let asks = [Command::Join(claim.clone())];
        let token = match self.write(context, writes, "lock", &request, &revision).await? {
            Written::Yes(answer) => Table::entered(&answer).map_err(|why| error::odd("lock", why))?,
            Written::Not(found) => {
                self.learn(context, &found, &asks);
                return Ok(Entered::Not(found));
            }
        };
        record.token = Some(token);
        let item = Item {
            revision,
            token: token.get(),
            capacity: claim.capacity,
            claims: vec![record],
            other: None,
        };
        self.learn(context, &item, &asks);
        Ok(Entered::Held(Standing::Held { token, ttl: claim.ttl }, item))
    }

    /// Writes what makes `revision` out of another one, and finds out whether it was made.
    async fn write(
        &self,
        context: &Context,
        writes: &Attempts,
        operation: &'static str,
        request: &Value,
        revision: &str,
    ) -> Result<Written> {
        let found = match context.http.ask_within(writes, "UpdateItem", request).await {
            Ok(answer) => return Ok(Written::Yes(answer)),
            Err(Fault::Again(error) | Fault::Failed(error)) => return Err(error),
            Err(Fault::Condition(Some(found))) => context.item_of(operation, &self.name, &found)?,
            // Not every server says what is there. That nothing was written is not yet known, either: this may be the
            // answer to a repetition.
            Err(Fault::Condition(None)) => context
                .read(operation, &self.name)
                .await
                .map_err(|error| error.with_outcome(Outcome::Unknown))?,
        };
        if found.revision == revision {
            // An earlier attempt had succeeded, and its answer was lost.
            let answer = json!({ "Attributes": { "token": { "N": found.token.to_string() } } });
            return Ok(Written::Yes(answer));
        }
        Ok(Written::Not(found))
    }

    /// The rule upon what is known.
    fn plan(&self, context: &Context, item: &Item, asks: &[Command]) -> Plan {
        let (now, wall) = (context.env.now(), context.wall());
        // Another client's lock has none of its own.
        let wanted = asks
            .iter()
            .find_map(|ask| if let Command::Join(claim) = ask { Some(claim.capacity) } else { None });
        let capacity = if item.capacity == 0 { wanted.unwrap_or(1) } else { item.capacity };
        let mut queue = {
            let mut state = self.state();
            state.expiry.see(item, now);
            queue(context, item, capacity, &state.expiry, now)
        };
        let before: HashMap<ClaimId, (&Record, Moment)> = item
            .claims
            .iter()
            .zip(queue.entries())
            .map(|(record, entry)| (record.id, (record, entry.deadline)))
            .collect();
        let (mut mint, mut told) = (Mint::above(context.table.last(item.token, wall)), Vec::new());
        let mut renewed = HashSet::new();
        let mut answers = Vec::with_capacity(asks.len());
        for ask in asks {
            let standing = match ask {
                Command::Join(claim) => {
                    // Perhaps only the dead take the room.
                    queue.settle(now, &mut mint, &mut told);
                    match no_room(context.table.layout, &queue, claim) {
                        Some(refusal) => Standing::Refused(refusal),
                        None => queue.join(now, claim, &mut mint, &mut told),
                    }
                }
                Command::Refresh(ask) => {
                    queue.refresh(now, ask.claim.id, (ask.ttl, ask.raise), &mut mint, &mut told)
                }
                Command::Leave(ask) => {
                    queue.leave(now, ask.claim.id, ask.manner, &mut mint, &mut told);
                    Standing::Gone
                }
            };
            if matches!(standing, Standing::Held { .. } | Standing::Queued { .. }) {
                renewed.insert(ask.id());
            }
            answers.push(standing);
        }
        let mut claims: Vec<Record> = queue
            .entries()
            .map(|entry| match before.get(&entry.id) {
                // What its owner asked for starts its time anew, and so does a hold that lasts for some time at least.
                Some((old, deadline)) if renewed.contains(&entry.id) || *deadline != entry.deadline => {
                    record(entry, old.beat + 1, now, old.since)
                }
                Some((old, _)) => Record { token: entry.token, revoked: entry.revoked, ..(*old).clone() },
                None => record(entry, 0, now, u64::try_from(wall.as_millis()).unwrap_or(u64::MAX)),
            })
            .collect();
        let capacity = queue.capacity().unwrap_or(item.capacity);
        let mut must_write = claims != item.claims;
        // A refused claim changes nothing, but the next try needs its observation.
        let is_refused = answers.iter().any(|standing| matches!(standing, Standing::Refused(_)));
        if let Some(clock) = context.http.server_clock() {
            let latest = clock.at_most(now);
            for record in claims.iter_mut().filter(|record| !renewed.contains(&record.id)) {
                must_write |= is_refused && record.seen.is_none() && context.takeover_margin.is_some();
                // An observation that lies in the future dates from before a backward step of the server's clock.
                record.seen = Some(record.seen.map_or(latest, |seen| seen.min(latest)));
            }
        }
        let next = must_write.then(|| Item {
            revision: revision(&context.env),
            token: mint.last(),
            capacity,
            other: item.other.clone().filter(|_| claims.first().is_some_and(Record::is_foreign)),
            claims,
        });
        Plan { answers, next }
    }

    /// Takes note of an item as an answer has it that has just come, and tells our waiters what it means to them; but not
    /// those that `asks` are about, for they are answered.
    fn learn(&self, context: &Context, item: &Item, asks: &[Command]) {
        let mut state = self.state();
        state.expiry.see(item, context.env.now());
        for ask in asks {
            state.waiting.remove(&ask.id());
        }
        if state.waiting.is_empty() {
            return;
        }
        let mut news = Batch::<(ClaimId, Hint)>::new();
        let mut missing = state.waiting.clone();
        // Another client has let go and handed over to nobody.
        let free = item.claims.first().is_some_and(|first| first.token.is_none());
        for record in &item.claims {
            missing.remove(&record.id);
            match record.token {
                Some(token) if state.waiting.remove(&record.id) => news.push((record.id, Hint::Held(token))),
                None if free && state.waiting.contains(&record.id) => news.push((record.id, Hint::Look)),
                _ => {}
            }
        }
        for id in missing {
            state.waiting.remove(&id);
            news.push((id, Hint::Look));
        }
        drop(state);
        for (id, hint) in news {
            context.inbox.deliver(id, hint);
        }
    }

    /// Who of ours holds and who waits from now on.
    fn note(&self, answers: &[Standing], asks: &[Command]) {
        let mut state = self.state();
        for (ask, standing) in asks.iter().zip(answers) {
            if let Standing::Queued { .. } = standing {
                state.waiting.insert(ask.id());
            } else {
                state.waiting.remove(&ask.id());
            }
            if let Standing::Held { .. } | Standing::Queued { .. } = standing {
                state.expiry.own(ask.id());
            }
        }
    }

    /// An item that has just been learned, if it is something to build upon.
    fn keep(&self, item: Item) -> Option<Item> {
        Some(item).filter(|_| self.state().expiry.any_own())
    }

    /// Looks whether somebody who waits here holds, if nobody has looked for so long; when to look again.
    pub(crate) async fn look(&self, context: &Context) -> Moment {
        let now = context.env.now();
        {
            let mut state = self.state();
            let due = state.looked + context.poll;
            if state.looked != Moment::default() && now < due {
                return due;
            }
            state.looked = now;
        }
        // What cannot be read now is read the next time, or the claim's own renewal tells.
        if let Ok(item) = context.read("look", &self.name).await {
            self.learn(context, &item, &[]);
            // Whoever now holds renews at once, and shall not have to ask what is there.
            if let Ok(mut known) = self.known.try_lock() {
                *known = self.keep(item);
            }
        }
        // Not all at the same time.
        context.env.now() + context.poll.mul_f64(0.9) + context.http.part_of(context.poll.mul_f64(0.2))
    }

    /// The queue as it is stored, for an onlooker.
    pub(crate) fn show(&self, context: &Context, item: &Item) -> Option<QueueView> {
        let now = context.env.now();
        let mut state = self.state();
        state.expiry.see(item, now);
        queue(context, item, item.capacity.max(1), &state.expiry, now).view(now, &self.name)
    }

    /// Reads it for an onlooker.
    pub(crate) async fn inspect(&self, context: &Context) -> Result<Option<QueueView>> {
        let item = context.read("look", &self.name).await?;
        Ok(self.show(context, &item))
    }
}

fn queue(context: &Context, item: &Item, capacity: u32, expiry: &Expiry, now: Moment) -> Queue {
    let (wall, takeover) = (context.wall(), context.http.server_clock().zip(context.takeover_margin));
    let joined = |record: &Record| now - wall.saturating_sub(Duration::from_millis(record.since));
    Queue::from_entries(
        item.claims.iter().map(|record| expiry.entry(record, capacity, joined(record), takeover)),
    )
}

fn record(entry: &Entry, beat: u64, now: Moment, since: u64) -> Record {
    Record {
        id: entry.id,
        weight: entry.weight,
        beat,
        life: whole_millis(entry.deadline.since(now)),
        at_least: entry.at_least,
        token: entry.token,
        revoked: entry.revoked,
        since,
        seen: None,
        meta: entry.meta.clone(),
    }
}

/// As it is stored: never less.
fn whole_millis(span: Duration) -> Duration {
    Duration::from_millis(u64::try_from(span.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX))
}

/// Why a claim that is new does not fit into the item any more.
fn no_room(layout: Layout, queue: &Queue, claim: &Claim) -> Option<Refusal> {
    let claims = queue.entries().map(|entry| &entry.meta).chain([&claim.meta]);
    let fits = queue.entries().any(|entry| entry.id == claim.id) || size::fits(layout, &claim.name, claims);
    (!fits).then(|| Refusal::QueueFull { max: queue.entries().len() as u32 })
}

fn revision(env: &Env) -> String {
    format!("{:032x}", env.rng.next())
}
