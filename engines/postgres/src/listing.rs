//! `inspect`: reads the holders and waiters of locks, including those of other programs.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold_core::clock::Moment;
use leasehold_core::engine::{ClaimView, ListingHandle, Page, Query};
use leasehold_core::kit::batcher::Batcher;
use leasehold_core::kit::listing::{kept_names, page_names, valid_names};
use leasehold_core::kit::sql_table::{self, Pager};
use leasehold_core::{ClaimId, Meta, Name, Result, Token};
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use crate::connection::Session;
use crate::connection::pool::Purpose;
use crate::error::{self, PgResult};
use crate::queue::Inner;
use crate::wire::listing::{Statements, end_of};
use crate::wire::reply::span;
use crate::wire::request::Parameter;

/// The maximum number of queues on a page.
const PAGE_QUEUES_MAX: usize = 1024;

/// The most reads of single locks that share a statement, which delays the locks on its connection.
const READS_MAX: usize = 128;

/// After a statement that takes this long, listings get their own connection, so that they do not delay locks.
const SLOW: Duration = Duration::from_millis(200);

/// How long a page waits for that connection before it uses the main one, unless a listing has already been slow. A full pooler
/// does not refuse a connection, but leaves it unanswered until the timeout.
const CONNECTION_WAIT: Duration = Duration::from_millis(250);

/// Reads one page of the queues that match `query`.
pub(crate) async fn page(inner: &Arc<Inner>, query: &Query, handle: Option<&ListingHandle>) -> Result<Page> {
    let mut reader = Reader::open(inner, query, handle).await?;
    let limit = query.limit.min(PAGE_QUEUES_MAX);
    let (names, next) = match handle.filter(|_| !reader.session.checked.limits.is_byte_ordered) {
        Some(handle) => kept_names(handle, inner, query, limit, reader.names(query, usize::MAX)).await?,
        None => page_names(query, limit, reader.names(query, limit + 1)).await?,
    };
    let page = reader.queues(&names).await?;
    inner.listing_is_slow.fetch_and(reader.was_slow, Ordering::Relaxed);
    Ok(Page { next, ..page })
}

/// Batches concurrent reads of single locks, because the server parses and plans the statement each time. They use the main
/// connection, so that they do not wait behind a listing.
pub(crate) fn single_reads(inner: Arc<Inner>) -> Batcher<Name, Result<Page>> {
    sql_table::single_reads(READS_MAX, inner.context.runtime.clone(), move |names| {
        let inner = Arc::clone(&inner);
        Box::pin(async move { Reader::on_main(&inner).await?.queues(&names).await })
    })
}

/// Runs the statements of one page.
struct Reader<'a> {
    inner: &'a Inner,
    session: Arc<Session>,
    was_slow: bool,
}

impl<'a> Reader<'a> {
    async fn on_main(inner: &'a Inner) -> Result<Self> {
        Ok(Self { inner, session: inner.pool.main().await?, was_slow: false })
    }

    /// Chooses the connection. A listing uses the main one only if it will be quick, or if it cannot have its own.
    async fn open(inner: &'a Inner, query: &Query, handle: Option<&ListingHandle>) -> Result<Self> {
        let mut reader = Self::on_main(inner).await?;
        let is_slow = inner.listing_is_slow.load(Ordering::Relaxed);
        let is_long = is_slow || reader.is_large(query, handle).await?;
        if is_long && let Some(opening) = inner.pool.open_optional(Purpose::SlowListings) {
            // The main session can be lost or replaced during the wait.
            drop(reader.session);
            let env = &inner.context.env;
            let until = if is_slow { Moment::NEVER } else { env.now() + CONNECTION_WAIT };
            reader.session = match env.clock.in_time(until, opening).await {
                Some(Ok(Some(session))) => session,
                // A later page can use a connection that opens too late for this one.
                _ => inner.pool.main().await?,
            };
        }
        Ok(reader)
    }

    /// Whether the listing reads many rows. Only its first page counts them, because a count costs about as much as a page.
    async fn is_large(&mut self, query: &Query, handle: Option<&ListingHandle>) -> Result<bool> {
        let counted = handle.and_then(|handle| handle.recall::<_, bool>(&self.inner.context));
        if let Some(is_large) = counted {
            return Ok(*is_large);
        }
        // Without a handle, a later page that needs no scan follows the first one to its connection.
        if handle.is_none() && query.after.is_some() && self.session.checked.limits.is_byte_ordered {
            return Ok(self.inner.pool.is_open(Purpose::SlowListings));
        }
        let (from, end) = &range(query);
        let parameters: [Parameter<'_>; 2] = [(from, Type::TEXT), (end, Type::TEXT)];
        let rows = self.rows(|sql| &sql.search(end.is_some()).is_large, &parameters).await?;
        let is_large = rows.iter().any(|row| row.try_get(0).unwrap_or(true));
        handle.inspect(|handle| handle.keep(&self.inner.context, is_large, 1));
        Ok(is_large)
    }

    /// Finds, in order, the first `count` names in use that match `query`, or all if there are fewer.
    async fn names(&mut self, query: &Query, count: usize) -> Result<Vec<Name>> {
        let (address, limit) = (&self.inner.context.address, i64::try_from(count).unwrap_or(i64::MAX));
        let (from, end) = &range(query);
        let reader = &tokio::sync::Mutex::new(self);
        valid_names(count, |last: Option<String>| async move {
            let from = last.as_deref().map_or_else(|| from.clone(), above);
            let parameters: [Parameter<'_>; 3] =
                [(&from, Type::TEXT), (end, Type::TEXT), (&limit, Type::INT8)];
            let rows = reader.lock().await.rows(|sql| &sql.search(end.is_some()).names, &parameters).await?;
            let found: PgResult<_> = rows.iter().filter_map(|row| row.try_get(0).transpose()).collect();
            found.map_err(|e| error::request("inspect", address, e))
        })
        .await
    }

    /// Reads the queues of these distinct names.
    async fn queues(&mut self, names: &[Name]) -> Result<Page> {
        let (address, names) = (&self.inner.context.address, Vec::from_iter(names.iter().map(Name::as_str)));
        let fail = |e| error::request("inspect", address, e);
        let mut pager = Pager::new(names.len());
        if !names.is_empty() {
            for row in self.rows(|sql| &sql.queues, &[(&names, Type::TEXT_ARRAY)]).await? {
                let Some(name) = row.try_get::<_, Option<&str>>(0).map_err(fail)? else { continue };
                let capacity: i32 = row.try_get(2).map_err(fail)?;
                pager.add(name.as_bytes(), capacity.unsigned_abs(), claim(&row).map_err(fail)?);
            }
        }
        Ok(pager.finish())
    }

    /// Runs a statement. If the connection or the database has changed, it tries once more on a new session.
    async fn rows(
        &mut self,
        statement: impl Fn(&Statements) -> &String,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>> {
        let (pool, context) = (&self.inner.pool, &self.inner.context);
        let mut replaced = false;
        loop {
            let session = Arc::clone(&self.session);
            let request = session.connection.client.query_typed(statement(&session.listing), parameters);
            let (sent, rows) =
                (context.env.now(), pool.await_reply("inspect", &session, pin!(request)).await);
            self.was_slow |= context.env.now().since(sent) >= SLOW;
            self.inner.listing_is_slow.fetch_or(self.was_slow, Ordering::Relaxed);
            let rows = match rows? {
                Err(e) if error::is_dropped(&e) && !replaced => Vec::new(),
                Err(e) if error::is_conflict(&e) => {
                    let error = error::request("inspect", &context.address, e);
                    return Err(context.explain(&session.connection.client, error).await);
                }
                rows => rows.map_err(|e| session.connection.error("inspect", &context.address, e))?,
            };
            if rows.first().is_some_and(|row| row.try_get("unchanged").unwrap_or(false)) {
                return Ok(rows);
            }
            if std::mem::replace(&mut replaced, true) {
                return Err(error::unstable("inspect", &context.address));
            }
            self.session = pool.replace(&session).await?;
        }
    }
}

/// The lowest text that the query covers, and the lowest above all that it covers, if there is one.
fn range(query: &Query) -> (String, Option<String>) {
    let after = query.after.as_ref().map(|after| above(after.as_str())).unwrap_or_default();
    // No name begins with a control character, so the space skips the job records.
    (query.prefix.as_str().max(" ").max(&after).to_owned(), end_of(&query.prefix))
}

/// The lowest text above a name is that name followed by U+0001, because a text cannot contain NUL.
fn above(name: &str) -> String {
    format!("{name}\u{1}")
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
        minimum_hold: row.try_get(10)?,
        is_overdue: false,
        meta: Meta {
            owner: row.try_get::<_, &str>(8)?.into(),
            payload: row.try_get::<_, Option<&str>>(9)?.map(Into::into),
        },
    })
}
