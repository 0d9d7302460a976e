//! `inspect`: reads the holders and waiters of locks, including those of other programs.

use std::pin::pin;
use std::sync::Arc;

use leasehold_core::engine::{ClaimView, Page, Query};
use leasehold_core::kit::batcher::Batcher;
use leasehold_core::kit::listing::{page_names, valid_names};
use leasehold_core::kit::sql_table::{self, Pager};
use leasehold_core::{ClaimId, Meta, Name, Result, Token};
use mysql_async::{Error, Row};

use crate::connection::pool::Role;
use crate::error;
use crate::queue::state::Inner;
use crate::schema::owner_id::{CAPACITY, ID, OWNER, TOKEN, TTL};
use crate::session::Connection;
use crate::session::sql::{self, get, hex, span};

/// The maximum number of queues in a page.
const PAGE_QUEUES_MAX: usize = 1024;
/// A listing may use the main connection only if its prefix matches fewer rows than this in each table, so that it cannot
/// delay renewals.
const FEW_ROWS: usize = 100;

/// The most reads of single locks that share a request. If each has one holder, they are still [few rows](FEW_ROWS).
const READS_MAX: usize = 90;

/// The names that a statement reads, in hexadecimal.
enum Range {
    /// Those from `first` to `last` that are above `after`.
    Between {
        first: String,
        last: String,
        after: String,
    },
    Each(Vec<String>),
}

impl Range {
    fn contains(&self, column: &str) -> String {
        match self {
            Self::Between { first, last, after } => {
                format!("{column} >= x'{first}' AND {column} <= x'{last}' AND {column} > x'{after}'")
            }
            Self::Each(names) => format!("{column} IN (x'{}')", names.join("', x'")),
        }
    }

    /// `select`, preceded by statements that read the clock. If `bounded` is set, they fail with an
    /// overflow if the range has [many rows](FEW_ROWS).
    fn before(&self, select: &str, conn: &Connection, bounded: bool) -> String {
        let bound = |rows| {
            format!(
                "SELECT ~0 + COUNT(*) DIV {FEW_ROWS} INTO @leasehold_checked FROM (SELECT 1 FROM {rows} LIMIT {FEW_ROWS}) r;"
            )
        };
        let tables = [("leasehold_claim", "name"), ("distributed_locks", "lock_name")];
        let tables = tables.map(|(table, column)| format!("{table} WHERE {}", self.contains(column)));
        let bounds = if bounded { tables.map(bound).concat() } else { String::new() };
        format!(
            "{} SET @leasehold_clock = CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED); {bounds} {select}",
            conn.consistent_reads
        )
    }
}

/// The SQL that finds, in order, the first `count` names in `range` that have an unexpired row.
fn select_names(range: &Range, count: usize) -> String {
    let (claims, rows) = (range.contains("name"), range.contains("lock_name"));
    format!(
        "(SELECT lock_name AS name FROM distributed_locks
           WHERE {rows} AND expires_at > FROM_UNIXTIME(@leasehold_clock * 0.000001) ORDER BY lock_name LIMIT {count})
         UNION
         (SELECT DISTINCT name FROM leasehold_claim WHERE {claims} AND deadline > @leasehold_clock ORDER BY name LIMIT {count})
         ORDER BY name LIMIT {count}"
    )
}

/// The SQL that reads the locks in `range`. It selects the unexpired claims, but a holder only if the lock's row in
/// `distributed_locks` confirms it. It also selects the rows of other programs.
fn select_queues(range: &Range) -> String {
    let (claims, rows) = (range.contains("c.name"), range.contains("l.lock_name"));
    format!(
        "WITH ours AS (
             SELECT c.* FROM leasehold_claim c
               LEFT JOIN distributed_locks l
                 ON l.lock_name = c.name AND l.expires_at > FROM_UNIXTIME(@leasehold_clock * 0.000001)
              WHERE {claims} AND c.deadline > @leasehold_clock
                AND (NOT c.held OR l.owner_id = CONCAT('leasehold:', LOWER(HEX(c.id))) OR l.owner_id = 'leasehold:shared')
         ), stands AS (
             SELECT name, seq, id, capacity, weight, held, joined,
                    LEAST(deadline, @leasehold_clock + GREATEST(ttl, at_least)) AS until, revoked, owner, payload,
                    revoked AND deadline <= keep_until AS kept
               FROM ours
             UNION ALL
             SELECT l.lock_name, CAST(SUBSTRING(l.owner_id, {TOKEN}) AS SIGNED),
                    UNHEX(CONVERT(SUBSTRING(l.owner_id, {ID}) USING ascii)),
                    CAST(SUBSTRING(l.owner_id, {CAPACITY}) AS SIGNED), CAST(SUBSTRING(l.owner_id, {CAPACITY}) AS SIGNED), TRUE,
                    CAST(UNIX_TIMESTAMP(l.created_at) * 1000000 AS SIGNED),
                    LEAST(CAST(UNIX_TIMESTAMP(l.expires_at) * 1000000 AS SIGNED),
                          @leasehold_clock + CAST(SUBSTRING(l.owner_id, {TTL}) AS SIGNED)), FALSE,
                    CONVERT(SUBSTRING(l.owner_id, {OWNER}) USING utf8mb4) COLLATE utf8mb4_bin, NULL, FALSE
               FROM distributed_locks l
              WHERE {rows} AND l.expires_at > FROM_UNIXTIME(@leasehold_clock * 0.000001) AND l.owner_id LIKE 'leasehold:% %'
             UNION ALL
             SELECT l.lock_name, 0, x'00000000000000000000000000000000',
                    COALESCE((SELECT MIN(o.capacity) FROM ours o WHERE o.name = l.lock_name), 1),
                    COALESCE((SELECT MIN(o.capacity) FROM ours o WHERE o.name = l.lock_name), 1), FALSE,
                    CAST(UNIX_TIMESTAMP(l.created_at) * 1000000 AS SIGNED),
                    CAST(UNIX_TIMESTAMP(l.expires_at) * 1000000 AS SIGNED), FALSE,
                    CONVERT(l.owner_id USING utf8mb4) COLLATE utf8mb4_bin, NULL, FALSE
               FROM distributed_locks l
              WHERE {rows} AND l.expires_at > FROM_UNIXTIME(@leasehold_clock * 0.000001) AND l.owner_id NOT LIKE 'leasehold:% %'
                AND NOT EXISTS (SELECT 1 FROM ours o WHERE o.name = l.lock_name AND o.held)
         )
         SELECT s.name, HEX(s.id), s.capacity, s.weight, IF(s.held, s.seq, NULL), @leasehold_clock - s.joined,
                s.until - @leasehold_clock, s.revoked, s.owner, s.payload, s.kept
           FROM stands s ORDER BY s.name, s.seq"
    )
}

/// Batches concurrent reads of single locks into one request, because a connection cannot pipeline requests.
pub(crate) fn single_reads(inner: Arc<Inner>) -> Batcher<Name, Result<Page>> {
    sql_table::single_reads(READS_MAX, inner.context.runtime.clone(), move |names| {
        let (inner, range) =
            (Arc::clone(&inner), Range::Each(names.iter().map(|name| hex(name.as_str())).collect()));
        Box::pin(async move { queues(&inner, &range, names.len()).await })
    })
}

/// A page of queues.
pub(crate) async fn page(inner: &Arc<Inner>, query: &Query) -> Result<Page> {
    let limit = query.limit.min(PAGE_QUEUES_MAX);
    let (names, next) = page_names(query, limit, names(inner, query, limit + 1)).await?;
    let Some((first, last)) = names.first().zip(names.last()) else { return Ok(Page::default()) };
    let range = Range::Between { first: hex(first.as_str()), last: hex(last.as_str()), after: String::new() };
    // The page ends early if more locks have been taken in the range since its names were read.
    let page = queues(inner, &range, limit).await?;
    Ok(Page { next: page.next.or(next), ..page })
}

/// The first `limit` queues in `range`.
async fn queues(inner: &Arc<Inner>, range: &Range, limit: usize) -> Result<Page> {
    let fail = |e| error::request("inspect", &inner.context.address, e);
    let mut pager = Pager::new(limit);
    for row in rows(inner, range, &select_queues(range)).await? {
        let name: Vec<u8> = get(&row, 0).map_err(fail)?;
        pager.add(&name, get(&row, 2).map_err(fail)?, claim_view(&row).map_err(fail)?);
    }
    Ok(pager.finish())
}

/// Finds, in order, the first `count` names in use that match `query`, or all if there are fewer.
async fn names(inner: &Arc<Inner>, query: &Query, count: usize) -> Result<Vec<Name>> {
    valid_names(count, |last: Option<Vec<u8>>| async move {
        let after = last.map_or_else(|| hex(query.after.as_ref().map_or("", Name::as_str)), hex);
        let prefix = hex(&query.prefix);
        // UTF-8 never contains the byte 255.
        let range = Range::Between { last: format!("{prefix}ff"), first: prefix, after };
        let rows = rows(inner, &range, &select_names(&range, count)).await?;
        let fail = |e| error::request("inspect", &inner.context.address, e);
        rows.iter().map(|row| get(row, 0).map_err(fail)).collect()
    })
    .await
}

/// Runs `select`, which reads only `range`. It uses the main connection if that is idle and the range has few rows.
async fn rows(inner: &Arc<Inner>, range: &Range, select: &str) -> Result<Vec<Row>> {
    let mut reconnected = false;
    loop {
        if let Some(rows) = on_idle_main(inner, |conn| range.before(select, conn, true)).await? {
            return Ok(rows);
        }
        let mut session = inner.pool.session(Role::Second).await?;
        let sql = range.before(select, &session.conn, false);
        let request = sql::read(&mut session.conn, &sql);
        let answer = inner.context.timed("inspect", pin!(request)).await?;
        match answer {
            Err(e) if error::is_dropped(&e) && !std::mem::replace(&mut reconnected, true) => {}
            rows => {
                return rows
                    .map_err(|e| error::request("inspect", &inner.context.address, e))
                    .inspect(|_| session.put_back());
            }
        }
    }
}

/// Runs a query on the main connection if that is idle. Returns `None` if the caller must use the second connection
/// instead. The query runs in a task of its own, so that a caller that is dropped or not polled neither closes nor blocks
/// the main connection.
async fn on_idle_main(
    inner: &Arc<Inner>,
    sql: impl FnOnce(&Connection) -> String,
) -> Result<Option<Vec<Row>>> {
    let Some(mut session) = inner.pool.idle_main().await else { return Ok(None) };
    let (sql, engine) = (sql(&session.conn), Arc::clone(inner));
    let task = inner.context.runtime.spawn(async move {
        let rows = engine.context.timed("inspect", pin!(sql::read(&mut session.conn, &sql))).await?;
        Ok(engine.finish(session, Ok(rows)).ok())
    });
    task.await.unwrap_or(Ok(None))
}

fn claim_view(row: &Row) -> std::result::Result<ClaimView, Error> {
    let (id, token): (String, Option<u64>) = (get(row, 1)?, get(row, 4)?);
    let (owner, payload): (String, Option<String>) = (get(row, 8)?, get(row, 9)?);
    Ok(ClaimView {
        // A lock that another program holds has no claim id.
        id: id.parse().unwrap_or(ClaimId(0)),
        weight: get(row, 3)?,
        token: token.and_then(Token::new),
        age: span(get(row, 5)?),
        ttl_left: span(get(row, 6)?),
        revoked: get(row, 7)?,
        minimum_hold: get(row, 10)?,
        is_overdue: false,
        meta: Meta { owner: owner.into(), payload: payload.map(Into::into) },
    })
}
