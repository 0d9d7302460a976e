//! The statements that carry requests to the database, and their arguments. `docs.md` lists the routes.

use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold_core::claim::{Claim, ClaimId, Leave, Manner, Refresh};
use leasehold_core::{Name, Token};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row, Statement};

use crate::error::PgResult;
use crate::schema::sql::literal;
use crate::schema::{Checked, Location};
use crate::wire::reply::{Reply, parse_id_token};

/// A request for one claim.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Item<'a> {
    Join(&'a Claim),
    Try(&'a Claim),
    /// The last try of a waiter that has been granted the lock. It is sent as a join, which only renews the claim.
    GrantedTry(&'a Claim),
    Refresh(&'a Refresh),
    Leave(&'a Leave),
}

impl Item<'_> {
    pub(crate) fn id(&self) -> ClaimId {
        match self {
            Self::Join(claim) | Self::Try(claim) | Self::GrantedTry(claim) => claim.id,
            Self::Refresh(item) => item.claim.id,
            Self::Leave(item) => item.claim.id,
        }
    }

    pub(crate) fn name(&self) -> &Name {
        match self {
            Self::Join(claim) | Self::Try(claim) | Self::GrantedTry(claim) => &claim.name,
            Self::Refresh(item) => &item.claim.name,
            Self::Leave(item) => &item.claim.name,
        }
    }

    pub(crate) fn is_try(&self) -> bool {
        matches!(self, Self::Try(_))
    }

    pub(crate) fn is_leave(&self) -> bool {
        matches!(self, Self::Leave(_))
    }

    /// Whether it is a revocation or an eviction. These end reservations, which would not soon expire if a crash undid that.
    fn is_forced_leave(&self) -> bool {
        matches!(self, Self::Leave(leave) if leave.manner != Manner::Release)
    }

    /// The kind of statement that carries this item if the batch has no other item for its lock. A join or try can take the
    /// fast path only if its whole record fits into the column `owner_id`, which has room for `owner_max` characters.
    pub(crate) fn fast_path_kind(&self, owner_max: usize) -> RequestKind {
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

/// The maximum number of characters that an uncontended claim's record needs in `owner_id`, not counting its owner's label.
const RECORD_CHARS: usize =
    "leasehold:".len() + 32 + " 9007199254740991 2147483647 2147483647 9223372036854775807 ".len();

/// Which statement carries a list of items. Tries never share a statement with other kinds of items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// [Simple](Item::fast_path_kind) joins or tries of distinct locks.
    Lock,
    /// Releases of distinct locks.
    Unlock,
    /// Any items.
    Any,
}

/// A statement's text, and its prepared form if it has one. Behind a transaction pooler it is not prepared, because each
/// transaction may run in another session. Otherwise it must be, because a missing prepared statement is how the engine learns
/// that a proxy has replaced its session, and so its settings.
struct Query {
    text: String,
    types: &'static [Type],
    prepared: OnceLock<Statement>,
}

/// A statement's argument, with its SQL type.
pub(crate) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

impl Query {
    async fn run(&self, client: &Client, parameters: &[Parameter<'_>]) -> PgResult<Vec<Row>> {
        match self.prepared.get() {
            Some(statement) => {
                client.query(statement, &parameters.iter().map(|(value, _)| *value).collect::<Vec<_>>()).await
            }
            None => client.query_typed(&self.text, parameters).await,
        }
    }

    async fn prepare(&self, client: &Client) -> PgResult<()> {
        let statement = client.prepare_typed(&self.text, self.types).await?;
        self.prepared.get_or_init(|| statement);
        Ok(())
    }
}

/// A session's statements: two for a single lock, one for each [`RequestKind`], one for forced leaves, and the poll.
pub(crate) struct Statements {
    acquire: Query,
    release: Query,
    lock: Query,
    unlock: Query,
    any: Query,
    /// Like `any`, but it always waits for the disk. It is never prepared, because it is rare and needs no setting of the session.
    flushed: Query,
    poll: Query,
    is_pooled: bool,
}

impl Statements {
    /// Builds the statements' texts. `pooled` is the tables' location if the session is behind a transaction pooler, and
    /// otherwise `None`. [`send`] lists the parameters.
    pub(crate) fn new(checked: &Checked, pooled: Option<&Location>) -> Self {
        const LOCK: &str = "$4, $5, $6, $7, $8, '{}', $9, '{}', '{}', '{}', '{}', '{}', '{}', '{}'";
        const ANY: &str = "$1, $4, $5, $6, $7, $8, $10, $9, $11, $12, $13, $14, $15, $16, $17";
        let schema = pooled.map_or_else(String::new, |location| location.qualified(""));
        let path = pooled.map_or_else(|| "NULL".to_owned(), |location| literal(&location.search_path));
        let me = pooled.map_or_else(|| "$1".to_owned(), |_| format!("{schema}leasehold_pooled($1, {path})"));
        let unchanged = checked.baseline.may_draw(3);
        let call = |arguments| {
            format!(
                "CALL {schema}leasehold_request({unchanged}, {path}, {arguments}, NULL, NULL, NULL, NULL, NULL)"
            )
        };
        // The first argument evaluates to false, and exists for its side effect on `client_min_messages`. A pooled session may
        // otherwise hide the warning that a commit has not reached the synchronous standby.
        let work = format!(
            "WITH before AS MATERIALIZED (SELECT {unchanged} AS unchanged, current_setting('synchronous_commit') AS durable)
             SELECT * FROM {schema}leasehold_work(set_config('client_min_messages', 'warning', true) IS NULL, {ANY})
              WHERE (SELECT unchanged FROM before)
             UNION ALL SELECT 'changed', NULL, NULL, NULL, NULL FROM before WHERE NOT unchanged"
        );
        // The last branch returns no row. It runs after `leasehold_work`, which turns the flush off if it only ends claims.
        let flushed = format!(
            "{work} UNION ALL SELECT NULL, NULL, NULL, NULL, NULL FROM before
              WHERE set_config('synchronous_commit', coalesce(nullif(durable, 'off'), 'on'), true) IS NULL"
        );
        let any = if checked.has_procedure { call(format!("false, $2, {ANY}")) } else { work };
        let query = |text, types| Query { text, types, prepared: OnceLock::new() };
        let found = &checked.baseline.found;
        let acquire = format!(
            "CALL {schema}leasehold_acquire({found}, {path}, {me}, $2, $3, $4, $5, $6, $7, $8, $9, NULL)"
        );
        Self {
            acquire: query(acquire, &[]),
            release: query(format!("SELECT {schema}leasehold_release({me}, $2, $3)"), &[]),
            lock: query(call(format!("true, $2, {me}, {LOCK}")), FIRST_TYPES),
            unlock: query(format!("SELECT * FROM {schema}leasehold_unlock({me}, $2, $3)"), &[]),
            any: query(any, FIRST_TYPES),
            flushed: query(flushed, &[]),
            poll: query(poll_statement(&checked.claims), &[]),
            is_pooled: pooled.is_some(),
        }
    }

    /// Prepares the general statements, in one round trip.
    pub(crate) async fn prepare(&self, client: &Client) -> PgResult<()> {
        try_join_all([&self.any, &self.poll].map(|query| query.prepare(client))).await.map(drop)
    }

    /// Prepares the fast paths' statements, in one round trip.
    pub(crate) async fn prepare_fast_paths(&self, client: &Client) -> PgResult<()> {
        try_join_all(self.fast_paths().map(|query| query.prepare(client))).await.map(drop)
    }

    /// Whether the fast paths' statements may be sent.
    pub(crate) fn has_fast_paths(&self) -> bool {
        self.is_pooled || self.fast_paths().iter().all(|query| query.prepared.get().is_some())
    }

    fn fast_paths(&self) -> [&Query; 4] {
        [&self.acquire, &self.release, &self.lock, &self.unlock]
    }
}

/// The types of the first three parameters. The server infers the others.
const FIRST_TYPES: &[Type] = &[Type::TEXT, Type::BOOL, Type::INT8];

/// The statement that reads each polled claim and the claims ahead of it, without locking or writing. Its scan starts at the
/// poll's `floor`, to skip the dead index entries of earlier holders.
fn poll_statement(claims: &str) -> String {
    format!(
        "SELECT q.nth, s.* FROM unnest($1::text[], $2::text[], $3::bigint[]) WITH ORDINALITY q (name, id, floor, nth), LATERAL (
             SELECT (sum(weight) - min(capacity) + max(weight) - 1) / max(weight), min(seq),
                    array_agg(id || ':' || token) FILTER (WHERE token IS NOT NULL AND NOT revoked)
               FROM {claims} WHERE name = q.name AND seq >= q.floor
                AND seq <= (SELECT seq FROM {claims} WHERE name = q.name AND seq >= q.floor AND id = q.id LIMIT 1)) s"
    )
}

/// A poll for a claim and those ahead of it.
#[derive(Debug)]
pub(crate) struct Poll {
    pub(crate) name: Name,
    pub(crate) id: ClaimId,
    pub(crate) floor: i64,
}

/// The result of a [`Poll`].
pub(crate) struct Position {
    /// The minimum number of releases before the claim can be granted. `None` if the claim was not found.
    pub(crate) handoffs: Option<u32>,
    /// The `seq` of the first claim in the queue.
    pub(crate) floor: i64,
    /// The holders among the claim and those ahead of it.
    pub(crate) holders: Vec<(ClaimId, Token)>,
}

/// Sends the polls in one statement, and returns their results in the same order.
pub(crate) async fn poll(
    client: &Client,
    statements: &Statements,
    polls: &[Poll],
) -> PgResult<Vec<Position>> {
    if polls.is_empty() {
        return Ok(Vec::new());
    }
    let names: Vec<&str> = polls.iter().map(|poll| poll.name.as_str()).collect();
    let (ids, floors): (Vec<String>, Vec<i64>) =
        polls.iter().map(|poll| (poll.id.to_string(), poll.floor)).unzip();
    let parameters: [Parameter<'_>; 3] =
        [(&names, Type::TEXT_ARRAY), (&ids, Type::TEXT_ARRAY), (&floors, Type::INT8_ARRAY)];
    let mut rows = statements.poll.run(client, &parameters).await?;
    rows.sort_by_key(|row| row.try_get::<_, i64>(0).ok());
    let position = |row: &Row| {
        let holders: Option<Vec<&str>> = row.try_get(3)?;
        Ok(Position {
            handoffs: row.try_get::<_, Option<i64>>(1)?.map(|count| u32::try_from(count).unwrap_or(0)),
            floor: row.try_get::<_, Option<i64>>(2)?.unwrap_or(0),
            holders: holders.into_iter().flatten().filter_map(parse_id_token).collect(),
        })
    };
    rows.iter().map(position).collect()
}

/// Sends `items` in one statement. `is_single` is whether there is just one item, for a lock that this engine has not
/// recently waited for. `me` is the engine's notification channel, and `highest` is the highest token that it has seen.
pub(crate) async fn send(
    client: &Client,
    statements: &Statements,
    (kind, is_single, me, highest): (RequestKind, bool, &str, i64),
    items: &[Item<'_>],
) -> PgResult<Reply> {
    let trying = items.iter().any(Item::is_try);
    if let (RequestKind::Lock, true, [Item::Join(claim) | Item::Try(claim)]) = (kind, is_single, items) {
        let parameters: [Parameter<'_>; 9] = [
            (&me, Type::TEXT),
            (&trying, Type::BOOL),
            (&highest, Type::INT8),
            (&claim.name.as_str(), Type::TEXT),
            (&claim.id.to_string(), Type::TEXT),
            (&claim.capacity.cast_signed(), Type::INT4),
            (&claim.weight.cast_signed(), Type::INT4),
            (&micros(claim.ttl), Type::INT8),
            (&&*claim.meta.owner, Type::TEXT),
        ];
        return Reply::of(&statements.acquire.run(client, &parameters).await?);
    }
    if let (RequestKind::Unlock, true, [item]) = (kind, is_single, items) {
        let parameters: [Parameter<'_>; 3] =
            [(&me, Type::TEXT), (&item.name().as_str(), Type::TEXT), (&item.id().to_string(), Type::TEXT)];
        return Reply::of(&statements.release.run(client, &parameters).await?);
    }
    let arrays = Arrays::of(items);
    let all: [Parameter<'_>; 17] = [
        (&me, Type::TEXT),
        (&trying, Type::BOOL),
        (&highest, Type::INT8),
        (&arrays.join_names, Type::TEXT_ARRAY),
        (&arrays.join_ids, Type::TEXT_ARRAY),
        (&arrays.join_capacities, Type::INT4_ARRAY),
        (&arrays.join_weights, Type::INT4_ARRAY),
        (&arrays.join_ttls, Type::INT8_ARRAY),
        (&arrays.join_owners, Type::TEXT_ARRAY),
        (&arrays.join_at_leasts, Type::INT8_ARRAY),
        (&arrays.join_payloads, Type::TEXT_ARRAY),
        (&arrays.refresh_names, Type::TEXT_ARRAY),
        (&arrays.refresh_ids, Type::TEXT_ARRAY),
        (&arrays.refresh_ttls, Type::INT8_ARRAY),
        (&arrays.leave_names, Type::TEXT_ARRAY),
        (&arrays.leave_ids, Type::TEXT_ARRAY),
        (&arrays.leave_manners, Type::INT4_ARRAY),
    ];
    let unlock: [Parameter<'_>; 3] =
        [(&me, Type::TEXT), (&arrays.leave_names, Type::TEXT_ARRAY), (&arrays.leave_ids, Type::TEXT_ARRAY)];
    let (query, parameters) = match kind {
        RequestKind::Lock => (&statements.lock, &all[..9]),
        RequestKind::Unlock => (&statements.unlock, &unlock[..]),
        RequestKind::Any if items.iter().any(Item::is_forced_leave) => (&statements.flushed, &all[..]),
        RequestKind::Any => (&statements.any, &all[..]),
    };
    Reply::of(&query.run(client, parameters).await?)
}

/// The items as parallel arrays, which is how the SQL routines take them.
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
                Item::Join(claim) | Item::Try(claim) | Item::GrantedTry(claim) => {
                    arrays.join_names.push(claim.name.as_str());
                    arrays.join_ids.push(claim.id.to_string());
                    arrays.join_capacities.push(claim.capacity.cast_signed());
                    arrays.join_weights.push(claim.weight.cast_signed());
                    arrays.join_ttls.push(micros(claim.ttl));
                    arrays.join_at_leasts.push(micros(claim.at_least));
                    arrays.join_owners.push(&claim.meta.owner);
                    arrays.join_payloads.push(claim.meta.payload.as_deref());
                }
                Item::Refresh(item) => {
                    arrays.refresh_names.push(item.claim.name.as_str());
                    arrays.refresh_ids.push(item.claim.id.to_string());
                    arrays.refresh_ttls.push(micros(item.ttl));
                }
                Item::Leave(item) => {
                    arrays.leave_names.push(item.claim.name.as_str());
                    arrays.leave_ids.push(item.claim.id.to_string());
                    arrays.leave_manners.push(match item.manner {
                        Manner::Release => 0,
                        Manner::Revoke => 1,
                        Manner::Evict => 2,
                    });
                }
            }
        }
        arrays
    }
}

pub(crate) fn micros(span: Duration) -> i64 {
    i64::try_from(span.as_micros()).unwrap_or(i64::MAX)
}
