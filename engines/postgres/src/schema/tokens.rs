//! Keeps the sequence of fencing tokens above earlier tokens when the server or the sequence is replaced. See ADR 13.

use tokio_postgres::Client;

use crate::error::{self, PgResult};
use crate::schema::database::{Database, Location};
use crate::schema::sql::literal;

/// The key of the advisory lock that guards the sequence. A transaction takes it in shared mode to draw a token, and
/// exclusively to raise the sequence.
pub(crate) const RAISING: i64 = 7_810_774_602_817_235_315;

/// The server's clock in microseconds, capped so that a wrong clock cannot use up all tokens.
const CLOCK: &str = "least((extract(epoch FROM clock_timestamp()) * 1000000)::bigint, 4503599627370496)";

/// The server's start time, which identifies one run of one server. It also reveals a demotion, because a primary cannot
/// become a standby without a restart.
pub(crate) const SERVER_START: &str = "(date_part('epoch', pg_postmaster_start_time()) * 1000000)::bigint";

/// Identifies the server by its cluster and its timeline. A promotion starts a new timeline, and a restart does not.
/// `pg_control_checkpoint` would show the old timeline until the first checkpoint after the promotion has ended.
const TIMELINE: &str =
    "(pg_control_system()).system_identifier || ' ' || left(pg_walfile_name(pg_current_wal_lsn()), 8)";

/// When the advisory engine draws a token, it first raises the sequence if that is more than this many microseconds behind
/// the clock.
const LAG_MAX: i64 = 100_000;

/// An expression that draws a token no lower than the clock and `floor`. It needs [`RAISING`] exclusively.
fn raised(location: &Location, floor: i64) -> String {
    let sequence = location.sequence();
    format!(
        "setval({sequence}, greatest({CLOCK}, {floor}, nextval({sequence}), pg_sequence_last_value({sequence})))"
    )
}

/// An expression whose value changes if the server is restarted or replaced, the tables are recreated, the sequence is
/// recreated or altered, or row-level security starts to apply. `leasehold_acquire` computes the same value.
fn fingerprint(location: &Location) -> String {
    format!(
        "concat_ws(' ', {SERVER_START}, pg_relation_filenode({0}), row_security_active({1}::regclass),
                   row_security_active({2}::regclass), {1}::regclass::oid, {2}::regclass::oid)",
        location.sequence(),
        literal(&location.locks),
        literal(&location.qualified("leasehold_claim"))
    )
}

/// The database's [`fingerprint`] at the time when a session raised the sequence. Requests compare it with the current one.
#[derive(Clone)]
pub(crate) struct Baseline {
    /// An SQL condition that is true while the fingerprint is the same.
    pub(crate) unchanged: String,
    /// The fingerprint, as an SQL constant.
    pub(crate) found: String,
    sequence: String,
    /// The server's [`TIMELINE`], or its start time if it hides that.
    pub(crate) server: String,
    /// Whether the sequence was below a token that this engine had seen.
    pub(crate) was_behind: bool,
}

impl Baseline {
    /// Raises the sequence to the clock and to the highest token that this engine has seen.
    pub(crate) async fn raise(db: &Database, client: &Client, location: &Location) -> PgResult<Self> {
        let fingerprint = fingerprint(location);
        // Do not wait for a flush, because all joins are blocked until this transaction ends. The flush of the next grant
        // makes this change durable too.
        let (highest, sequence) = (db.highest_token(), location.sequence());
        let raise = async |server: &str| {
            let sql = format!(
                "SET LOCAL synchronous_commit = off; SELECT {server} AS server, pg_sequence_last_value({sequence}) AS last;
                 {}, {fingerprint} AS fingerprint",
                raise(location, highest)
            );
            db.query(client, &sql).await
        };
        let mut rows = match raise(TIMELINE).await {
            Err(e) if error::is_final(&e) => raise(SERVER_START).await?,
            rows => rows?,
        };
        let server = rows.first().and_then(|row| row.text("server")).unwrap_or_default().to_owned();
        let was_behind = rows.first().is_some_and(|row| row.number("last") < highest);
        let row = rows.pop().unwrap_or_default();
        db.saw_token(row.number("token"));
        let found = literal(row.text("fingerprint").unwrap_or_default());
        Ok(Self { unchanged: format!("{fingerprint} = {found}"), found, sequence, server, was_behind })
    }

    /// An SQL condition that is true while it is safe to draw tokens: the fingerprint is unchanged, and the sequence has not
    /// gone below the highest token seen. `highest` is the number of the statement parameter that holds that token.
    pub(crate) fn may_draw(&self, highest: usize) -> String {
        format!("({} AND pg_sequence_last_value({}) >= ${highest}) IS TRUE", self.unchanged, self.sequence)
    }
}

/// Statements that raise the sequence to the clock and to `floor`. The last one returns the column `token`.
pub(crate) fn raise(location: &Location, floor: i64) -> String {
    format!("SELECT pg_advisory_xact_lock({RAISING}); SELECT {} AS token", raised(location, floor))
}

/// An expression that draws a token for an advisory lock.
///
/// Advisory locks are shared by the whole database, but each schema may have its own sequence, which other roles may be
/// unable to access. If there is a second sequence, only the clock orders all tokens, so every draw raises the sequence to
/// the clock. Otherwise a draw raises the sequence only if it lags behind the clock and [`RAISING`] can be taken without
/// waiting.
pub(crate) fn draw(location: &Location) -> String {
    let sequence = location.sequence();
    format!(
        "CASE WHEN CASE WHEN EXISTS (SELECT FROM pg_class WHERE relname = 'leasehold_token' AND oid <> {sequence})
                        THEN pg_advisory_xact_lock({RAISING}) IS NOT NULL
                        WHEN coalesce(pg_sequence_last_value({sequence}), 0) < {CLOCK} - {LAG_MAX}
                        THEN pg_try_advisory_xact_lock({RAISING}) END
              THEN {}
              WHEN pg_advisory_xact_lock_shared({RAISING}) IS NOT NULL THEN nextval({sequence}) END",
        raised(location, 0)
    )
}
