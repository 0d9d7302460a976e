//! `inspect`: reads the holders and waiters of locks, including those of other programs.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold_core::engine::{ClaimView, Page, Query};
use leasehold_core::kit::sql_table::Pager;
use leasehold_core::{ClaimId, Meta, Result, Token};
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use crate::connection::pool::Purpose;
use crate::engine::Inner;
use crate::error;
use crate::schema::install::Location;
use crate::schema::tokens::Baseline;
use crate::wire::request::span;

/// How many queues a page has at the most.
const PAGE_QUEUES_MAX: usize = 1024;

/// After a statement that takes this long, listings get their own connection, so that they do not delay locks.
const SLOW: Duration = Duration::from_millis(200);

/// Claims that live, and of those that hold only those whose row says so; and the rows that are others'. There is always
/// at least one row, whose last column says whether the database is still the one that the session has checked.
pub(crate) fn statement(location: &Location, baseline: &Baseline) -> String {
    let (locks, claims, unchanged) =
        (&location.locks, location.qualified("leasehold_claim"), &baseline.unchanged);
    format!("
    WITH row AS (
        SELECT lock_name COLLATE \"C\" AS name, coalesce(owner_id, '?') AS owner_id,
               CASE WHEN expires_at < now() + interval '1 year' THEN expires_at END AS expires_at, -- or it has none
               coalesce(created_at, now()) AS created_at
          FROM {locks}
         WHERE (expires_at > clock_timestamp()) IS NOT FALSE AND lock_name COLLATE \"C\" >= $1 AND starts_with(lock_name, $1)
           AND ($2::text IS NULL OR lock_name COLLATE \"C\" > $2)
    ), ours AS (
        SELECT name, seq, id, capacity, weight, ttl, at_least, token, joined, deadline, revoked, owner, payload
          FROM {claims} c
         WHERE c.deadline > clock_timestamp() AND c.name >= $1 AND starts_with(c.name, $1)
           AND ($2::text IS NULL OR c.name > $2)
           AND (c.token IS NULL OR EXISTS (
                SELECT FROM row r WHERE r.name = c.name AND r.owner_id IN ('leasehold:' || c.id, 'leasehold:shared')))
        UNION ALL
        SELECT r.name, a[2]::bigint, a[1], a[3]::int, a[4]::int, a[5]::bigint * interval '1 microsecond', '0', a[2]::bigint,
               r.created_at, r.expires_at, false, a[6], NULL
          FROM row r, regexp_match(r.owner_id, '^leasehold:([0-9a-f]+) ([0-9]+) ([0-9]+) ([0-9]+) ([0-9]+) (.*)$') a
         WHERE a IS NOT NULL
    ), stands AS (
        SELECT name, seq, id, capacity, weight, token, joined, least(deadline, now() + greatest(ttl, at_least)) AS until,
               revoked, owner, payload
          FROM ours
        UNION ALL
        SELECT r.name, 0, '', coalesce((SELECT min(capacity) FROM ours o WHERE o.name = r.name), 1),
               coalesce((SELECT min(capacity) FROM ours o WHERE o.name = r.name), 1), NULL, r.created_at, r.expires_at, false,
               r.owner_id, NULL
          FROM row r WHERE NOT starts_with(r.owner_id, 'leasehold:')
    )
    SELECT name, id, capacity, weight, token, (extract(epoch FROM now() - joined) * 1000000)::bigint,
           coalesce((extract(epoch FROM until - now()) * 1000000)::bigint, 0), revoked, owner, payload, unchanged
      FROM (SELECT {unchanged} AS unchanged) server
      LEFT JOIN (SELECT * FROM stands WHERE name IN (SELECT DISTINCT name FROM stands ORDER BY name LIMIT $3)) page ON true
     ORDER BY name, id <> '', token, seq")
}

/// A page of queues.
pub(crate) async fn page(inner: &Inner, query: &Query) -> Result<Page> {
    let is_slow = inner.lists_slowly.load(Ordering::Relaxed);
    let own = if is_slow { inner.pool.optional(Purpose::SlowListings).await } else { None };
    let mut session = match own {
        Some(session) => session,
        None => inner.pool.main().await?,
    };
    let mut replaced = false;
    let limit = query.limit.min(PAGE_QUEUES_MAX);
    let one_more = i64::try_from(limit + 1).unwrap_or(i64::MAX);
    let fail = |e| error::request("inspect", &inner.context.address, e);
    let mut pager = Pager::new(query.after.as_ref(), limit);
    loop {
        let after = pager.after().and_then(|name| std::str::from_utf8(name).ok());
        let parameters: [(&(dyn tokio_postgres::types::ToSql + Sync), Type); 3] =
            [(&query.prefix, Type::TEXT), (&after, Type::TEXT), (&one_more, Type::INT8)];
        let asked = session.connection.client.query_typed(&session.checked.inspect, &parameters);
        let (sent, rows) = (inner.context.env.now(), inner.answer("inspect", &session, pin!(asked)).await);
        let was_slow = inner.context.env.now().since(sent) >= SLOW;
        // A quick look at one lock says nothing about the next listing.
        if was_slow || limit > 1 {
            inner.lists_slowly.store(was_slow, Ordering::Relaxed);
        }
        let rows = match rows? {
            Err(e) if error::is_dropped(&e) && !replaced => Vec::new(),
            Err(e) if error::is_conflict(&e) => {
                return Err(inner.context.explain(&session.connection.client, fail(e)).await);
            }
            rows => rows.map_err(|e| session.connection.error("inspect", &inner.context.address, e))?,
        };
        if !rows.first().is_some_and(|row| row.try_get("unchanged").unwrap_or(false)) {
            if std::mem::replace(&mut replaced, true) {
                return Err(error::unstable("inspect", &inner.context.address));
            }
            session = inner.pool.replace(&session).await?;
            continue;
        }
        for row in rows {
            let Some(name) = row.try_get::<_, Option<&str>>(0).map_err(fail)? else { continue };
            let capacity: i32 = row.try_get(2).map_err(fail)?;
            pager.add(name.as_bytes(), capacity.unsigned_abs(), claim(&row).map_err(fail)?);
        }
        if let Some(page) = pager.page() {
            return Ok(page);
        }
    }
}

fn claim(row: &Row) -> std::result::Result<ClaimView, tokio_postgres::Error> {
    let (id, weight, token): (&str, i32, Option<i64>) = (row.try_get(1)?, row.try_get(3)?, row.try_get(4)?);
    Ok(ClaimView {
        // Another client's lock has none.
        id: id.parse().unwrap_or(ClaimId(0)),
        weight: weight.unsigned_abs(),
        token: token.and_then(|token| Token::new(token.unsigned_abs())),
        age: span(row.try_get(5)?),
        ttl_left: span(row.try_get(6)?),
        revoked: row.try_get(7)?,
        meta: Meta {
            owner: row.try_get::<_, &str>(8)?.into(),
            payload: row.try_get::<_, Option<&str>>(9)?.map(Into::into),
        },
    })
}
