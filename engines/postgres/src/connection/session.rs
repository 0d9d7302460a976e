//! Turns a new connection into a session of the table engine: applies the settings, checks the database and prepares the
//! statements.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::{try_join, try_join3};
use leasehold_core::Result;

use crate::connection::{Connection, Context};
use crate::error;
use crate::schema::Checked;
use crate::schema::install::{self, Installed, Survey};
use crate::schema::tokens::Baseline;
use crate::wire::listing;
use crate::wire::request::Statements;

/// The session settings that the SQL routines rely on. Behind a pooler, `leasehold_pooled` applies them to each transaction.
/// The planner settings force index scans, because the tables may be empty when a plan is cached and large when it is used.
/// The TCP settings end a transaction whose request has only partly arrived, because it blocks the clients that connect.
const SETTINGS: &str = "
    SET default_transaction_isolation = 'read committed'; SET TimeZone = 'UTC';
    SET standard_conforming_strings = on; SET row_security = on; SET exit_on_error = off; SET client_min_messages = warning;
    SET plan_cache_mode = force_generic_plan; SET enable_seqscan = off; SET enable_bitmapscan = off; SET enable_hashjoin = off;
    SET enable_mergejoin = off; SET enable_indexscan = on; SET enable_tidscan = on; SET enable_nestloop = on; SET jit = off;
    SET max_parallel_workers_per_gather = 0;
    SET tcp_keepalives_idle = 30; SET tcp_keepalives_interval = 10; SET tcp_keepalives_count = 3; SET tcp_user_timeout = 60000;
    SELECT set_config('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), false);
    SELECT set_config(name, '0', false) FROM unnest(ARRAY['idle_session_timeout', 'transaction_timeout']) name
     WHERE current_setting(name, true) IS NOT NULL";

/// How long a statement waits for a locked row. It is short, because the requests for all other locks wait behind it.
const LOCK_TIMEOUT: &str = "SET lock_timeout = '20ms'";

/// A connection of the table engine that has been set up, and whose database has been checked.
pub(crate) struct Session {
    pub(crate) connection: Connection,
    pub(crate) statements: Statements,
    pub(crate) listing: listing::Statements,
    pub(crate) checked: Checked,
}

impl Session {
    /// Sets up a new connection. Behind a pooler, no session setting is changed, because other clients share the server's
    /// sessions. The database is checked, unless `checked` has the result of another session's check. Call
    /// [`prepare`](Self::prepare) before sending requests.
    pub(crate) async fn set_up(
        connection: Connection,
        context: &Arc<Context>,
        pooled: bool,
        checked: Option<Checked>,
    ) -> Result<Self> {
        connection.is_serial.store(pooled, Ordering::Relaxed);
        let fail = |e| connection.error("connect", &context.address, e);
        let ready = async {
            let client = &connection.client;
            let timeout = format!("SET statement_timeout = {}", context.db.timeout_millis);
            let configure = || async {
                if !pooled {
                    try_join(client.batch_execute(&timeout), client.batch_execute(SETTINGS)).await?;
                }
                Ok(())
            };
            match checked {
                Some(checked) => error::retry_cancelled(configure).await.map(|()| checked).map_err(fail),
                None => {
                    // The survey depends on the settings, so a retry repeats both.
                    let both =
                        error::retry_cancelled(|| try_join(configure(), Survey::of(&context.db, client)));
                    let ((), survey) = both.await.map_err(fail)?;
                    let (Installed { location, has_procedure, has_single }, limits) =
                        install::prepare(&context.db, client, survey).await?;
                    let baseline = Baseline::raise(&context.db, client, location).await.map_err(fail)?;
                    context.monitor.found_server(&baseline.server, baseline.was_behind);
                    let locks = location.locks.clone();
                    let claims = location.qualified("leasehold_claim");
                    let has_fast_paths = has_procedure && has_single;
                    Ok(Checked { limits, baseline, locks, claims, has_procedure, has_fast_paths })
                }
            }
        };
        let ready = context.await_reply(&connection, pin!(ready)).await;
        let checked = ready.map_err(|stall| stall.error("connect", &context.address))??;
        let statements = Statements::new(&checked, context.db.location.get().filter(|_| pooled));
        Ok(Self { connection, statements, listing: listing::Statements::new(&checked), checked })
    }

    /// Sets `search_path` and `lock_timeout`, and prepares the statements. Does nothing behind a pooler. All these requests
    /// are sent when the future is first polled.
    pub(crate) async fn prepare(&self, context: &Arc<Context>, pooled: bool) -> Result<()> {
        if pooled {
            return Ok(());
        }
        let Self { connection, statements, checked, .. } = self;
        let (client, fail) = (&connection.client, |e| connection.error("connect", &context.address, e));
        let set = format!("{} {LOCK_TIMEOUT}", context.db.set_search_path(false));
        let fast_paths = async {
            if !checked.has_fast_paths {
                return Ok(());
            }
            // If a proxy refuses one of these statements for good, the session does without them.
            statements
                .prepare_fast_paths(client)
                .await
                .or_else(|e| if error::is_final(&e) { Ok(()) } else { Err(e) })
        };
        let all = pin!(try_join3(client.batch_execute(&set), statements.prepare(client), fast_paths));
        match context.await_reply(connection, all).await {
            Err(stall) => Err(stall.error("connect", &context.address)),
            Ok(Err(e)) if error::is_conflict(&e) => Err(context.explain(client, fail(e)).await),
            Ok(prepared) => prepared.map(drop).map_err(fail),
        }
    }
}
