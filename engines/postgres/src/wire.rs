//! What is said to `leasehold_work`, and what it answers.

use std::time::Duration;

use futures_util::future::try_join5;
use hashbrown::HashMap;
use leasehold_core::claim::{Claim, ClaimId, Leave, Manner, Refresh};
use leasehold_core::{Name, Token};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row, Statement};

use leasehold_core::kit::handoff::QueuePosition;

use crate::connection::Checked;
use crate::tokens::Baseline;
use crate::waiters::Poll;

/// A call of a function that draws tokens, with so many arguments. It runs only if [`Baseline::may_draw`] is true for a further
/// argument, the highest token seen; otherwise the reply is one row, `changed`.
fn call(baseline: &Baseline, function: &str, arguments: usize) -> String {
    let list: Vec<String> = (1..=arguments).map(|nth| format!("${nth}")).collect();
    format!(
        "WITH unchanged AS MATERIALIZED (SELECT {}) SELECT * FROM {function}({}) WHERE (TABLE unchanged)
         UNION ALL SELECT 'changed', NULL, NULL, NULL, NULL WHERE NOT (TABLE unchanged)",
        baseline.may_draw(arguments + 1),
        list.join(", ")
    )
}

/// The arguments of `leasehold_work`, and the highest token seen.
const TYPES: [Type; 17] = [
    Type::BOOL,
    Type::TEXT,
    Type::TEXT_ARRAY,
    Type::TEXT_ARRAY,
    Type::INT4_ARRAY,
    Type::INT4_ARRAY,
    Type::INT8_ARRAY,
    Type::INT8_ARRAY,
    Type::TEXT_ARRAY,
    Type::TEXT_ARRAY,
    Type::TEXT_ARRAY,
    Type::TEXT_ARRAY,
    Type::INT8_ARRAY,
    Type::TEXT_ARRAY,
    Type::TEXT_ARRAY,
    Type::INT4_ARRAY,
    Type::INT8,
];

const UNLOCK: &str = "SELECT * FROM leasehold_unlock($1, $2, $3)";

/// One thing that a caller wants.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Item<'a> {
    Join(&'a Claim),
    Refresh(&'a Refresh),
    Leave(&'a Leave),
}

impl Item<'_> {
    pub(crate) fn id(&self) -> ClaimId {
        match self {
            Self::Join(claim) => claim.id,
            Self::Refresh(ask) => ask.claim.id,
            Self::Leave(ask) => ask.claim.id,
        }
    }

    pub(crate) fn name(&self) -> &Name {
        match self {
            Self::Join(claim) => &claim.name,
            Self::Refresh(ask) => &ask.claim.name,
            Self::Leave(ask) => &ask.claim.name,
        }
    }

    /// How it is asked for if nothing else is asked of its lock; an owner in the table may have so many characters.
    pub(crate) fn way_alone(&self, owner_max: usize) -> RequestKind {
        match self {
            Self::Join(Claim { at_least, meta, .. })
                if at_least.is_zero()
                    && meta.payload.is_none()
                    && RECORD_CHARS + meta.owner.chars().count() <= owner_max =>
            {
                RequestKind::Lock
            }
            Self::Leave(Leave { manner: Manner::Release, .. }) => RequestKind::Unlock,
            _ => RequestKind::Any,
        }
    }

    /// Whether it may be asked for together with others of its lock by [`RequestKind::Queue`].
    pub(crate) fn is_of_one_queue(&self) -> bool {
        matches!(self, Self::Join(_) | Self::Leave(Leave { manner: Manner::Release, .. }))
    }
}

/// How many characters of an owner in the table are not the claim's own, at the most.
const RECORD_CHARS: usize =
    "leasehold:".len() + 32 + " 9007199254740991 2147483647 2147483647 9223372036854775807 ".len();

/// How a request is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// Joins, each of a lock of its own, and [simple](Item::way_alone).
    Lock,
    /// Releases, each of a lock of its own.
    Unlock,
    /// Joins and releases of one lock.
    Queue,
    /// Whatever it is.
    Any,
}

/// How the database says that a claim stands.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Status {
    Held(Token),
    Queued {
        ahead: u32,
        look_again: Duration,
        /// Whether another client's lock is in the way, and nobody tells when that goes.
        foreign: bool,
        /// Whom it stands behind, where all take all of the lock.
        behind: Option<QueuePosition>,
    },
    Capacity(u32),
    Full,
}

/// A claim that waited and holds now.
#[derive(Clone, Debug)]
pub(crate) struct Successor {
    pub(crate) id: ClaimId,
    pub(crate) token: Token,
    /// Whose engine is to be told.
    pub(crate) peer: String,
}

/// What came of one statement. A claim that is not in it is gone.
#[derive(Debug, Default)]
pub(crate) struct Reply {
    pub(crate) stands: HashMap<ClaimId, Status>,
    /// Names whose row somebody else has in hand.
    pub(crate) busy: Vec<String>,
    pub(crate) successors: Vec<Successor>,
    /// Nothing was done, because the database is not the one that the session has checked.
    pub(crate) changed: bool,
}

/// A session's statements.
pub(crate) enum Statements {
    Prepared(Prepared),
    /// Behind a pooler: the call of `leasehold_work`, which serves every request, and the poll.
    Text {
        work: String,
        poll: String,
    },
}

pub(crate) struct Prepared {
    work: Statement,
    lock: Statement,
    unlock: Statement,
    line: Statement,
    poll: Statement,
}

impl Statements {
    pub(crate) fn unprepared(checked: &Checked) -> Self {
        Self::Text {
            work: call(&checked.baseline, &checked.work_function, 16),
            poll: poll_statement(&checked.claims),
        }
    }

    pub(crate) async fn prepare(client: &Client, checked: &Checked) -> Result<Self, tokio_postgres::Error> {
        let baseline = &checked.baseline;
        let (work, poll) = (call(baseline, "leasehold_work", 16), poll_statement(&checked.claims));
        let (lock, line) = (call(baseline, "leasehold_lock", 7), call(baseline, "leasehold_line", 10));
        let (work, poll) = (client.prepare_typed(&work, &TYPES), client.prepare_typed(&poll, &POLL_TYPES));
        let (work, lock, unlock, line, poll) =
            try_join5(work, client.prepare(&lock), client.prepare(UNLOCK), client.prepare(&line), poll)
                .await?;
        Ok(Self::Prepared(Prepared { work, lock, unlock, line, poll }))
    }
}

/// Reads each claim and those ahead of it, and locks and writes nothing. The floor skips the index entries of earlier holders.
fn poll_statement(claims: &str) -> String {
    format!(
        "SELECT q.nth, s.* FROM unnest($1, $2, $3) WITH ORDINALITY q (name, id, floor, nth), LATERAL (
             SELECT count(*), min(seq), array_agg(id || ':' || token) FILTER (WHERE token IS NOT NULL AND NOT revoked)
               FROM {claims} WHERE name = q.name AND seq >= q.floor
                AND seq <= (SELECT seq FROM {claims} WHERE name = q.name AND seq >= q.floor AND id = q.id LIMIT 1)) s"
    )
}

const POLL_TYPES: [Type; 3] = [Type::TEXT_ARRAY, Type::TEXT_ARRAY, Type::INT8_ARRAY];

/// The result of a [`Poll`].
pub(crate) struct Position {
    /// `None` if the claim was not found.
    pub(crate) ahead: Option<u32>,
    /// The `seq` of the first claim in the queue.
    pub(crate) floor: i64,
    /// The holders among the claim and those ahead of it.
    pub(crate) holders: Vec<(ClaimId, Token)>,
}

/// One position for each poll, in order.
pub(crate) async fn poll(
    client: &Client,
    statements: &Statements,
    polls: &[Poll],
) -> Result<Vec<Position>, tokio_postgres::Error> {
    if polls.is_empty() {
        return Ok(Vec::new());
    }
    let names: Vec<&str> = polls.iter().map(|poll| poll.name.as_str()).collect();
    let (ids, floors): (Vec<String>, Vec<i64>) =
        polls.iter().map(|poll| (poll.id.to_string(), poll.floor)).unzip();
    let parameters: [&(dyn ToSql + Sync); 3] = [&names, &ids, &floors];
    let mut rows = match statements {
        Statements::Prepared(statements) => client.query(&statements.poll, &parameters).await?,
        Statements::Text { poll, .. } => {
            client.query_typed(poll, &parameters.into_iter().zip(POLL_TYPES).collect::<Vec<_>>()).await?
        }
    };
    rows.sort_by_key(|row| row.try_get::<_, i64>(0).ok());
    let position = |row: &Row| {
        let holders: Option<Vec<&str>> = row.try_get(3)?;
        Ok(Position {
            ahead: u32::try_from(row.try_get::<_, i64>(1)? - 1).ok(),
            floor: row.try_get::<_, Option<i64>>(2)?.unwrap_or(0),
            holders: holders.into_iter().flatten().filter_map(told).collect(),
        })
    };
    rows.iter().map(position).collect()
}

/// Does what is asked. Without prepared statements all of it is sent, for a pooler may hand each to another session.
pub(crate) async fn work(
    client: &Client,
    statements: &Statements,
    (way, me, highest): (RequestKind, &str, i64),
    items: &[Item<'_>],
) -> Result<Reply, tokio_postgres::Error> {
    let arrays = Arrays::of(items);
    let name = items.first().map_or("", |item| item.name().as_str());
    let mut parameters: Vec<&(dyn ToSql + Sync)> = Vec::with_capacity(TYPES.len());
    let rows = match (way, statements) {
        (RequestKind::Lock, Statements::Prepared(statements)) => {
            let Arrays {
                join_names, join_ids, join_capacities, join_weights, join_ttls, join_owners, ..
            } = &arrays;
            let all: [&(dyn ToSql + Sync); 8] =
                [&me, join_names, join_ids, join_capacities, join_weights, join_ttls, join_owners, &highest];
            client.query(&statements.lock, &all).await?
        }
        (RequestKind::Unlock, Statements::Prepared(statements)) => {
            client.query(&statements.unlock, &[&me, &arrays.leave_names, &arrays.leave_ids]).await?
        }
        (RequestKind::Queue, Statements::Prepared(statements)) => {
            parameters.extend([&me as &(dyn ToSql + Sync), &name]);
            parameters.extend(&arrays.joins()[1..]);
            parameters.push(&arrays.leave_ids);
            parameters.push(&highest);
            client.query(&statements.line, &parameters).await?
        }
        (_, statements) => {
            parameters.extend([&false as &(dyn ToSql + Sync), &me]);
            parameters.extend(arrays.joins());
            parameters.extend(arrays.others());
            parameters.push(&highest);
            match statements {
                Statements::Prepared(statements) => client.query(&statements.work, &parameters).await?,
                Statements::Text { work, .. } => {
                    let typed: Vec<_> = parameters.into_iter().zip(TYPES).collect();
                    client.query_typed(work, &typed).await?
                }
            }
        }
    };
    let mut told = Reply::default();
    for row in &rows {
        told.hear(row)?;
    }
    Ok(told)
}

/// The items as the database takes them.
#[derive(Default)]
struct Arrays<'a> {
    join_names: Vec<&'a str>,
    join_ids: Vec<String>,
    join_capacities: Vec<i32>,
    join_weights: Vec<i32>,
    join_ttls: Vec<i64>,
    join_at_leasts: Vec<i64>,
    join_owners: Vec<&'a str>,
    join_payloads: Vec<Option<&'a str>>,
    refresh_names: Vec<&'a str>,
    refresh_ids: Vec<String>,
    refresh_ttls: Vec<i64>,
    leave_names: Vec<&'a str>,
    leave_ids: Vec<String>,
    leave_manners: Vec<i32>,
}

impl<'a> Arrays<'a> {
    fn of(items: &[Item<'a>]) -> Self {
        let mut arrays = Self::default();
        for item in items {
            match item {
                Item::Join(claim) => arrays.join(claim),
                Item::Refresh(ask) => {
                    arrays.refresh_names.push(ask.claim.name.as_str());
                    arrays.refresh_ids.push(ask.claim.id.to_string());
                    arrays.refresh_ttls.push(micros(ask.ttl));
                }
                Item::Leave(ask) => {
                    arrays.leave_names.push(ask.claim.name.as_str());
                    arrays.leave_ids.push(ask.claim.id.to_string());
                    arrays.leave_manners.push(match ask.manner {
                        Manner::Release => 0,
                        Manner::Revoke => 1,
                        Manner::Evict => 2,
                    });
                }
            }
        }
        arrays
    }

    fn join(&mut self, claim: &'a Claim) {
        self.join_names.push(claim.name.as_str());
        self.join_ids.push(claim.id.to_string());
        self.join_capacities.push(claim.capacity.cast_signed());
        self.join_weights.push(claim.weight.cast_signed());
        self.join_ttls.push(micros(claim.ttl));
        self.join_at_leasts.push(micros(claim.at_least));
        self.join_owners.push(&claim.meta.owner);
        self.join_payloads.push(claim.meta.payload.as_deref());
    }

    fn joins(&self) -> [&(dyn ToSql + Sync); 8] {
        [
            &self.join_names,
            &self.join_ids,
            &self.join_capacities,
            &self.join_weights,
            &self.join_ttls,
            &self.join_at_leasts,
            &self.join_owners,
            &self.join_payloads,
        ]
    }

    fn others(&self) -> [&(dyn ToSql + Sync); 6] {
        [
            &self.refresh_names,
            &self.refresh_ids,
            &self.refresh_ttls,
            &self.leave_names,
            &self.leave_ids,
            &self.leave_manners,
        ]
    }
}

impl Reply {
    fn hear(&mut self, row: &Row) -> Result<(), tokio_postgres::Error> {
        let kind: &str = row.try_get(0)?;
        if kind == "changed" {
            self.changed = true;
            return Ok(());
        }
        if kind == "busy" {
            self.busy.push(row.try_get(4)?);
            return Ok(());
        }
        let (id, number): (&str, Option<i64>) = (row.try_get(1)?, row.try_get(2)?);
        let Ok(id) = id.parse::<ClaimId>() else { return Ok(()) };
        let number = number.unwrap_or_default().unsigned_abs();
        let small = u32::try_from(number).unwrap_or(u32::MAX);
        let stands = match kind {
            "heir" => {
                let successor = token(number).map(|token| Successor { id, token, peer: String::new() });
                let peer: String = row.try_get(4)?;
                self.successors.extend(successor.map(|successor| Successor { peer, ..successor }));
                return Ok(());
            }
            "held" => match token(number) {
                Some(token) => Status::Held(token),
                None => return Ok(()),
            },
            "capacity" => Status::Capacity(small),
            "full" => Status::Full,
            _ => {
                let foreign = kind == "behind";
                let place = row.try_get::<_, Option<&str>>(4)?.and_then(told).filter(|_| !foreign);
                let behind = place.map(|(before, token)| QueuePosition { before, first: small == 1, token });
                Status::Queued { ahead: small, look_again: span(row.try_get(3)?), foreign, behind }
            }
        };
        self.stands.insert(id, stands);
        Ok(())
    }
}

/// A claim and a token: `ID:TOKEN`.
pub(crate) fn told(text: &str) -> Option<(ClaimId, Token)> {
    let (id, number) = text.split_once(':')?;
    Some((id.parse().ok()?, token(number.parse().ok()?)?))
}

/// The sequence ends below 2^53.
fn token(number: u64) -> Option<Token> {
    Token::new(number)
}

pub(crate) fn micros(span: Duration) -> i64 {
    i64::try_from(span.as_micros()).unwrap_or(i64::MAX)
}

/// From microseconds; nothing ahead can die before now.
pub(crate) fn span(micros: Option<i64>) -> Duration {
    Duration::from_micros(micros.unwrap_or_default().max(0).unsigned_abs())
}
