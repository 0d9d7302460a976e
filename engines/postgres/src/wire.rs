//! The statements that carry requests to the database, and their arguments.

use std::time::Duration;

use futures_util::future::try_join4;
use leasehold_core::claim::{Claim, ClaimId, Leave, Manner, Refresh};
use leasehold_core::{Name, Token};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row, Statement};

use crate::connection::Checked;
use crate::reply::{Reply, told};
use crate::schema::Location;
use crate::sql::literal;
use crate::waiters::Poll;

/// The parameters of the statement for [`RequestKind::Any`]: whether the joins are tries, the highest token seen, and the
/// arguments of `leasehold_work` after the first.
const WORK_TYPES: [Type; 17] = [
    Type::BOOL,
    Type::INT8,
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
];

/// The statement for [`RequestKind::Any`]. A session behind a transaction pooler has no `search_path` of leasehold's.
fn work_statement(checked: &Checked, pooled: Option<&Location>) -> String {
    const ARGUMENTS: &str = "$3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17";
    let schema = pooled.map_or_else(String::new, |location| location.qualified(""));
    if !checked.has_procedure {
        // Always false. A pooled session may otherwise hide the warning that a commit is only local.
        let patient = "set_config('client_min_messages', 'warning', true) IS NULL";
        return select(checked, &format!("{schema}leasehold_work({patient}, {ARGUMENTS})"));
    }
    let path = pooled.map_or_else(|| "NULL".to_owned(), |location| literal(&location.search_path));
    call(checked, &schema, &format!("{path}, false, $1, {ARGUMENTS}"))
}

/// The statement for [`RequestKind::Lock`]. It has the same first two parameters, and then the arguments of `leasehold_lock`.
fn lock_statement(checked: &Checked) -> String {
    if !checked.has_procedure {
        return select(checked, "leasehold_lock($3, $4, $5, $6, $7, $8, $9)");
    }
    call(
        checked,
        "",
        "NULL, true, $1, $3, $4, $5, $6, $7, $8, '{}', $9, '{}', '{}', '{}', '{}', '{}', '{}', '{}'",
    )
}

/// Calls the procedure. It replies `changed`, and does nothing, unless the session may still draw tokens.
fn call(checked: &Checked, schema: &str, arguments: &str) -> String {
    let unchanged = checked.baseline.may_draw(2);
    format!("CALL {schema}leasehold_request({unchanged}, {arguments}, NULL, NULL, NULL, NULL, NULL)")
}

/// Calls a function under the same condition, for a session without the procedure. Tries are then plain joins.
fn select(checked: &Checked, function: &str) -> String {
    format!(
        "WITH unchanged AS MATERIALIZED (SELECT {}) SELECT * FROM {function} WHERE (TABLE unchanged)
         UNION ALL SELECT 'changed', NULL, NULL, NULL, NULL WHERE NOT (TABLE unchanged)",
        checked.baseline.may_draw(2)
    )
}

const UNLOCK: &str = "SELECT * FROM leasehold_unlock($1, $2, $3)";

/// A request for one claim.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Item<'a> {
    Join(&'a Claim),
    Try(&'a Claim),
    Refresh(&'a Refresh),
    Leave(&'a Leave),
}

impl Item<'_> {
    pub(crate) fn id(&self) -> ClaimId {
        match self {
            Self::Join(claim) | Self::Try(claim) => claim.id,
            Self::Refresh(ask) => ask.claim.id,
            Self::Leave(ask) => ask.claim.id,
        }
    }

    pub(crate) fn name(&self) -> &Name {
        match self {
            Self::Join(claim) | Self::Try(claim) => &claim.name,
            Self::Refresh(ask) => &ask.claim.name,
            Self::Leave(ask) => &ask.claim.name,
        }
    }

    pub(crate) fn is_try(&self) -> bool {
        matches!(self, Self::Try(_))
    }

    pub(crate) fn is_leave(&self) -> bool {
        matches!(self, Self::Leave(_))
    }

    /// Its statement if it is the only item for its lock. `owner_id` has room for `owner_max` characters.
    pub(crate) fn kind_alone(&self, owner_max: usize) -> RequestKind {
        match self {
            Self::Join(Claim { at_least, meta, .. }) | Self::Try(Claim { at_least, meta, .. })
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
}

/// The most characters that an uncontended claim needs in `owner_id`, besides its owner's label.
const RECORD_CHARS: usize =
    "leasehold:".len() + 32 + " 9007199254740991 2147483647 2147483647 9223372036854775807 ".len();

/// Which statement carries a list of items. Tries never share one with other items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// [Simple](Item::kind_alone) joins or tries of distinct locks.
    Lock,
    /// Releases of distinct locks.
    Unlock,
    /// Any items.
    Any,
}

/// A session's statements.
pub(crate) enum Statements {
    Prepared(Prepared),
    /// Behind a pooler: the statement for [`RequestKind::Any`], which serves every request, and the poll.
    Text {
        work: String,
        poll: String,
    },
}

pub(crate) struct Prepared {
    work: Statement,
    lock: Statement,
    unlock: Statement,
    poll: Statement,
}

impl Statements {
    pub(crate) fn unprepared(location: &Location, checked: &Checked) -> Self {
        Self::Text { work: work_statement(checked, Some(location)), poll: poll_statement(&checked.claims) }
    }

    pub(crate) async fn prepare(client: &Client, checked: &Checked) -> Result<Self, tokio_postgres::Error> {
        let (work, lock, poll) =
            (work_statement(checked, None), lock_statement(checked), poll_statement(&checked.claims));
        let (work, lock, unlock, poll) = try_join4(
            client.prepare_typed(&work, &WORK_TYPES),
            client.prepare_typed(&lock, &[Type::BOOL, Type::INT8]),
            client.prepare(UNLOCK),
            client.prepare_typed(&poll, &POLL_TYPES),
        )
        .await?;
        Ok(Self::Prepared(Prepared { work, lock, unlock, poll }))
    }
}

/// Reads each claim and those ahead of it, and locks and writes nothing. The floor skips the index entries of earlier holders.
fn poll_statement(claims: &str) -> String {
    format!(
        "SELECT q.nth, s.* FROM unnest($1, $2, $3) WITH ORDINALITY q (name, id, floor, nth), LATERAL (
             SELECT (sum(weight) - min(capacity) + max(weight) - 1) / max(weight), min(seq),
                    array_agg(id || ':' || token) FILTER (WHERE token IS NOT NULL AND NOT revoked)
               FROM {claims} WHERE name = q.name AND seq >= q.floor
                AND seq <= (SELECT seq FROM {claims} WHERE name = q.name AND seq >= q.floor AND id = q.id LIMIT 1)) s"
    )
}

const POLL_TYPES: [Type; 3] = [Type::TEXT_ARRAY, Type::TEXT_ARRAY, Type::INT8_ARRAY];

/// The result of a [`Poll`].
pub(crate) struct Position {
    /// The least number of releases before the claim fits; `None` if it was not found.
    pub(crate) handoffs: Option<u32>,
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
            handoffs: row.try_get::<_, Option<i64>>(1)?.map(|count| u32::try_from(count).unwrap_or(0)),
            floor: row.try_get::<_, Option<i64>>(2)?.unwrap_or(0),
            holders: holders.into_iter().flatten().filter_map(told).collect(),
        })
    };
    rows.iter().map(position).collect()
}

/// Sends one statement. Behind a pooler it is not prepared, because each transaction may run in another session.
pub(crate) async fn work(
    client: &Client,
    statements: &Statements,
    (kind, me, highest): (RequestKind, &str, i64),
    items: &[Item<'_>],
) -> Result<Reply, tokio_postgres::Error> {
    let (arrays, trying) = (Arrays::of(items), items.iter().any(Item::is_try));
    let mut parameters: Vec<&(dyn ToSql + Sync)> = Vec::with_capacity(WORK_TYPES.len());
    parameters.extend([&trying as &(dyn ToSql + Sync), &highest, &me]);
    let rows = match (kind, statements) {
        (RequestKind::Lock, Statements::Prepared(statements)) => {
            let [names, ids, capacities, weights, ttls, _, owners, _] = arrays.joins();
            parameters.extend([names, ids, capacities, weights, ttls, owners]);
            client.query(&statements.lock, &parameters).await?
        }
        (RequestKind::Unlock, Statements::Prepared(statements)) => {
            client.query(&statements.unlock, &[&me, &arrays.leave_names, &arrays.leave_ids]).await?
        }
        (_, statements) => {
            parameters.extend(arrays.joins());
            parameters.extend(arrays.others());
            match statements {
                Statements::Prepared(statements) => client.query(&statements.work, &parameters).await?,
                Statements::Text { work, .. } => {
                    let typed: Vec<_> = parameters.into_iter().zip(WORK_TYPES).collect();
                    client.query_typed(work, &typed).await?
                }
            }
        }
    };
    Reply::of(&rows)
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
                Item::Join(claim) | Item::Try(claim) => arrays.join(claim),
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

pub(crate) fn micros(span: Duration) -> i64 {
    i64::try_from(span.as_micros()).unwrap_or(i64::MAX)
}

/// A duration in microseconds; zero if it is missing or negative.
pub(crate) fn span(micros: Option<i64>) -> Duration {
    Duration::from_micros(micros.unwrap_or_default().max(0).unsigned_abs())
}
