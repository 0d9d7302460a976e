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
use crate::error::{self, PgResult};
use crate::queue::Inner;
use crate::wire::reply::span;
use crate::wire::request::Parameter;

/// The maximum number of queues on a page.
const PAGE_QUEUES_MAX: usize = 1024;

/// After a statement that takes this long, listings get their own connection, so that they do not delay locks.
const SLOW: Duration = Duration::from_millis(200);

/// Reads one page of the queues that match `query`.
pub(crate) async fn page(inner: &Inner, query: &Query) -> Result<Page> {
    let is_slow = inner.listing_is_slow.load(Ordering::Relaxed);
    let dedicated = if is_slow { inner.pool.optional(Purpose::SlowListings).await } else { None };
    let mut session = match dedicated {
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
        let parameters: [Parameter<'_>; 3] =
            [(&query.prefix, Type::TEXT), (&after, Type::TEXT), (&one_more, Type::INT8)];
        let request = session.connection.client.query_typed(&session.checked.inspect, &parameters);
        let (sent, rows) =
            (inner.context.env.now(), inner.pool.await_reply("inspect", &session, pin!(request)).await);
        let was_slow = inner.context.env.now().since(sent) >= SLOW;
        // A fast query for a single lock does not show that the next full listing will be fast, so it does not reset the
        // flag.
        if was_slow || limit > 1 {
            inner.listing_is_slow.store(was_slow, Ordering::Relaxed);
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

fn claim(row: &Row) -> PgResult<ClaimView> {
    let (id, weight, token): (&str, i32, Option<i64>) = (row.try_get(1)?, row.try_get(3)?, row.try_get(4)?);
    Ok(ClaimView {
        // Another program's lock has no claim id.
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
