//! Builds and sends the SQL that calls the stored procedures, and parses their results.

use std::fmt::Write;
use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::claim::{Claim, ClaimId, Refresh};
use leasehold_core::{Name, Token};
use mysql_async::{Error, Row};

use crate::error;
use crate::session::sql::{NO_ROW_WAIT, get, hex, micros, missing_result, rows, span};
use crate::session::{Connection, DEAD_CLIENT_TIMEOUT, NO_IDLE_TIMEOUT};
use crate::wire::item::{Item, by_lock};

/// How a transaction locks the row in `distributed_locks` of the first lock in its batch. It never waits for the rows of
/// the other locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowLock {
    /// Skips the request if the row is locked. A try locks the row only if the try may succeed.
    NoWait,
    /// Waits this long for a shared lock, which suffices to add, renew or remove a waiter. Only for a single item.
    Shared(Duration),
    /// Waits this long for the exclusive lock.
    Exclusive(Duration),
}

/// A claim's state, as a procedure reports it.
#[derive(Clone, Debug)]
pub(crate) enum Status {
    Held(Token),
    Queued {
        ahead: u32,
        look_again: Duration,
        /// Whether another program holds the lock. Its release sends no notification.
        foreign: bool,
    },
    /// A try was refused.
    Refused,
    Capacity(u32),
    Full,
    Gone,
    /// A leave did not find its claim.
    Missing,
    /// Nothing was done, because another transaction has locked the row.
    RowLocked,
}

/// A waiting claim of this engine that has been granted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Successor {
    pub(crate) id: ClaimId,
    pub(crate) token: Token,
}

/// The result of one transaction.
#[derive(Debug, Default)]
pub(crate) struct Reply {
    /// The status of each item, in the order of the items.
    pub(crate) statuses: Vec<Status>,
    pub(crate) successors: Vec<Successor>,
}

/// The `SET` statement that precedes calls of procedures: it lets them wait for rows, and checks the session.
fn preamble(conn: &Connection) -> String {
    let check = &conn.session_check;
    format!("SET SESSION innodb_lock_wait_timeout = 1, {DEAD_CLIENT_TIMEOUT}, @leasehold_checked = {check}")
}

/// The statements that begin and commit a transaction.
///
/// Galera can roll a transaction back without an error, and then run the remaining statements as if nothing had happened.
/// So on Galera the transaction sets a savepoint, whose release fails after a rollback and keeps those statements from
/// being committed. It also inserts a marker row first. If that row can be deleted after `COMMIT`, the transaction was
/// committed.
fn transaction(conn: &Connection) -> (&'static str, &'static str) {
    match conn.is_galera {
        true => (
            "SET autocommit = 0, @leasehold_marker = UNHEX(REPLACE(UUID(), '-', '')); BEGIN; SAVEPOINT leasehold_begun;
             INSERT INTO leasehold_note (peer, token, id, written) VALUES (@leasehold_marker, 0, '', UNIX_TIMESTAMP() * 1000000)",
            "RELEASE SAVEPOINT leasehold_begun; COMMIT; SET autocommit = 1;
             DELETE FROM leasehold_note WHERE peer = @leasehold_marker AND token = 0;
             SET @leasehold_begun = ROW_COUNT(); SET @leasehold_checked = ~0 + (@leasehold_begun <> 1)",
        ),
        false => ("START TRANSACTION", "COMMIT"),
    }
}

/// Runs statements in one transaction and one round trip, and returns their rows. They may wait for row locks.
pub(crate) async fn atomically(conn: &mut Connection, statements: &str) -> Result<Vec<Row>, Error> {
    let (begin, commit) = transaction(conn);
    let sql = format!(
        "{} {}; {begin}; {statements}; {commit}; {NO_ROW_WAIT}, {NO_IDLE_TIMEOUT}",
        conn.consistent_reads,
        preamble(conn)
    );
    let answers = rows(conn, sql).await;
    roll_back_on_error(conn, answers).await
}

/// Runs items through `leasehold_work`, in one transaction and one round trip, together with the statements in `extra`, whose
/// rows it also returns.
///
/// The items of one lock must be adjacent. Adjacent items with [the same terms](Item::has_same_terms) share one call, so
/// they must belong to different claims.
pub(crate) async fn work(
    conn: &mut Connection,
    peer: ClaimId,
    mut row_lock: RowLock,
    extra: &str,
    items: &[Item<'_>],
) -> Result<(Reply, Vec<Row>), Error> {
    let mut sql = String::with_capacity(384 + 64 * items.len());
    let starts_with_try = items.first().is_some_and(Item::is_try);
    let mut is_try = starts_with_try;
    for group in by_lock(items) {
        let name = group[0].name();
        // The modes are the procedure's `row_lock` argument, for the lock's first call and for its later calls. The mode
        // `same` keeps the items of one lock in order: if the first call finds the row locked, the later ones are skipped
        // too.
        let (mut mode, next_mode) = match std::mem::replace(&mut row_lock, RowLock::NoWait) {
            RowLock::Shared(limit) => {
                lock_row(&mut sql, name, "LOCK IN SHARE MODE", limit);
                ("read", "same")
            }
            RowLock::Exclusive(limit) => {
                lock_row(&mut sql, name, "FOR UPDATE", limit);
                ("wait", "same")
            }
            // Tries normally read the row without locking it. In a cluster they must lock and write it, because this node
            // may not have applied another node's release yet, and only a write conflict reveals that.
            RowLock::NoWait if group.iter().all(Item::is_try) && !conn.in_cluster => ("none", "none"),
            RowLock::NoWait => ("skip", "same"),
        };
        for similar in group.chunk_by(Item::has_same_terms) {
            if similar[0].is_try() != is_try {
                is_try = !is_try;
                let _ = write!(sql, "SET @leasehold_try = {is_try};");
            }
            call(&mut sql, peer, std::mem::replace(&mut mode, next_mode), similar);
        }
        if conn.in_cluster {
            force_write(&mut sql, name);
        }
    }
    // `extra` comes last, because in the mode `read` the procedure may roll back the statements that precede it.
    sql.push_str(extra);
    let sql = work_transaction(conn, starts_with_try, &sql) + "; SELECT @leasehold_told";
    let result = rows(conn, sql).await;
    let mut rows = roll_back_on_error(conn, result).await?;
    Ok((parse_reply(&get::<String>(&rows.pop().ok_or_else(missing_result)?, 0)?, items)?, rows))
}

/// Wraps calls of `leasehold_work` in a transaction, which leaves their results in `@leasehold_told`.
pub(crate) fn work_transaction(conn: &Connection, is_try: bool, calls: &str) -> String {
    let (begin, commit) = transaction(conn);
    format!(
        "{}, @leasehold_told = '', @leasehold_try = {is_try}; {begin}; {calls}{commit}; {NO_ROW_WAIT}, {NO_IDLE_TIMEOUT}",
        preamble(conn)
    )
}

/// Appends a statement that locks the lock's row, or fails with a [statement timeout](error::is_statement_timeout) after
/// `limit`. The wait is a separate statement, because InnoDB's lock timeout counts whole seconds, and statement timeouts do
/// not work inside procedures.
fn lock_row(sql: &mut String, name: &Name, clause: &str, limit: Duration) {
    let millis = limit.as_millis();
    let _ = write!(
        sql,
        "/*M!100300 SET STATEMENT max_statement_time = {millis}e-3 FOR */ SELECT /*+ MAX_EXECUTION_TIME({millis}) */ 0 \
         INTO @leasehold_checked FROM distributed_locks WHERE lock_name = x'{}' {clause};",
        hex(name.as_str())
    );
}

/// Appends statements that change a lock's row and change it back, so that the transaction counts as having written it. Row
/// locks do not reach the other nodes of a cluster, but if two transactions write the same row, only the first commits.
/// Without this, two nodes could each admit a claim to the last free permit.
fn force_write(sql: &mut String, name: &Name) {
    let name = hex(name.as_str());
    for sign in ['+', '-'] {
        let _ = write!(
            sql,
            "UPDATE distributed_locks SET expires_at = expires_at {sign} INTERVAL 1 SECOND \
             WHERE lock_name = x'{name}' AND NOT @leasehold_busy;"
        );
    }
}

/// Returns `result` unchanged. If it is an error, this first rolls back the transaction that the failed statement left
/// open.
pub(crate) async fn roll_back_on_error<T>(
    conn: &mut Connection,
    result: Result<T, Error>,
) -> Result<T, Error> {
    // Skip the rollback on a connection that is about to be discarded. It is unnecessary there, and its failure would hide
    // the server's original error.
    if result.as_ref().is_err_and(|e| !error::is_connection_broken(e)) {
        // Without the leading space, some versions of ProxySQL answer this themselves if no transaction is open.
        rows(conn, format!(" ROLLBACK; {NO_ROW_WAIT}, {NO_IDLE_TIMEOUT}, autocommit = 1")).await?;
    }
    result
}

/// Parses the result of a [`work_transaction`]. `schema/routines/work.sql` describes its format.
pub(crate) fn parse_reply(text: &str, items: &[Item<'_>]) -> Result<Reply, Error> {
    let (mut reply, mut results) = (Reply::default(), text.split(';'));
    for similar in by_lock(items).flat_map(|group| group.chunk_by(Item::has_same_terms)) {
        let mut fields = results.next().ok_or_else(missing_result)?.split(',');
        let mut field = || fields.next().unwrap_or_default();
        let (kind, number, mut granted, states) = (field(), field(), by_claim(field()), by_claim(field()));
        for item in similar {
            reply.statuses.push(match (granted.remove(&item.id()), states.get(&item.id())) {
                (Some(token), _) => status("held", token.parse().unwrap_or_default(), None)?,
                (None, Some(state)) => {
                    let mut parts = state.split(':');
                    let mut part = || parts.next().unwrap_or_default();
                    status(part(), part().parse().unwrap_or_default(), part().parse().ok())?
                }
                (None, None) => status(kind, number.parse().unwrap_or_default(), None)?,
            });
        }
        let successor =
            |(id, token): (ClaimId, &str)| Some(Successor { id, token: Token::new(token.parse().ok()?)? });
        reply.successors.extend(granted.into_iter().filter_map(successor));
    }
    Ok(reply)
}

/// Parses `ID:VALUE ID:VALUE ...`.
fn by_claim(list: &str) -> HashMap<ClaimId, &str> {
    let entries = list.split(' ').filter_map(|entry| entry.split_once(':'));
    entries.filter_map(|(id, value)| Some((id.parse().ok()?, value))).collect()
}

/// Renews claims of distinct locks through `leasehold_renew`. Returns `None` for each claim that the procedure skipped,
/// which the caller must send through [`work`].
pub(crate) async fn renew(
    conn: &mut Connection,
    renewals: &[&Refresh],
) -> Result<Vec<Option<Status>>, Error> {
    let entry = |renewal: &&Refresh| {
        format!("[\"{}\",\"{}\",{}]", hex(renewal.claim.name.as_str()), renewal.claim.id, micros(renewal.ttl))
    };
    let list = renewals.iter().map(entry).collect::<Vec<_>>().join(",");
    call_with_list(conn, renewals.len(), &format!("leasehold_renew('[{list}]')")).await
}

/// Queues claims of distinct locks, each behind a holder that has no queue yet, through `leasehold_follow`. The claims must
/// have [the same terms](Item::has_same_terms). Returns `None` for each claim that the procedure skipped, which the caller
/// must send through [`work`].
pub(crate) async fn follow(
    conn: &mut Connection,
    peer: ClaimId,
    claims: &[&Claim],
) -> Result<Vec<Option<Status>>, Error> {
    let [Claim { ttl, capacity, meta, .. }, ..] = claims else { return Ok(Vec::new()) };
    let entry = |claim: &&Claim| format!("[\"{}\",\"{}\"]", hex(claim.name.as_str()), claim.id);
    let (list, ttl) = (claims.iter().map(entry).collect::<Vec<_>>().join(","), micros(*ttl));
    let call =
        format!("leasehold_follow(x'{peer}','[{list}]',{ttl},{capacity},_utf8mb4 x'{}')", hex(&*meta.owner));
    call_with_list(conn, claims.len(), &call).await
}

/// Calls a procedure that takes a list of `count` claims. Returns the status of each claim, or `None` if the procedure
/// reported none.
async fn call_with_list(
    conn: &mut Connection,
    count: usize,
    call: &str,
) -> Result<Vec<Option<Status>>, Error> {
    let (begin, commit) = transaction(conn);
    let sql = format!("{}; {begin}; CALL {call}; {commit}; {NO_ROW_WAIT}, {NO_IDLE_TIMEOUT}", preamble(conn));
    let result = rows(conn, sql).await;
    let mut statuses = vec![None; count];
    for row in roll_back_on_error(conn, result).await? {
        let (nth, kind): (usize, String) = (get(&row, 0)?, get(&row, 1)?);
        if let Some(slot) = statuses.get_mut(nth.wrapping_sub(1)) {
            *slot = Some(status(&kind, get(&row, 2)?, get(&row, 3)?)?);
        }
    }
    Ok(statuses)
}

/// Appends one call of `leasehold_work`. Names and free text are sent in hexadecimal, which no server setting reinterprets.
pub(super) fn call(sql: &mut String, peer: ClaimId, mode: &str, similar: &[Item<'_>]) {
    let [first, others @ ..] = similar else { return };
    let (verb, name, id) = (first.verb(), hex(first.name().as_str()), first.id());
    let _ = write!(sql, "CALL leasehold_work('{verb}','{mode}',x'{peer}',x'{name}','{id}");
    for other in others {
        let _ = write!(sql, ",{}", other.id());
    }
    let _ = write!(sql, "',{},", first.ttl().map_or(0, micros));
    let Some(Claim { capacity, weight, at_least, meta, .. }) = first.claim() else {
        return sql.push_str("0,0,0,NULL,NULL);");
    };
    let (at_least, owner) = (micros(*at_least), hex(&*meta.owner));
    let payload =
        meta.payload.as_ref().map_or("NULL".to_owned(), |text| format!("_utf8mb4 x'{}'", hex(&**text)));
    let _ = write!(sql, "{capacity},{weight},{at_least},_utf8mb4 x'{owner}',{payload});");
}

fn status(kind: &str, number: u64, span: Option<i64>) -> Result<Status, Error> {
    let small = u32::try_from(number).unwrap_or(u32::MAX);
    Ok(match kind {
        "held" => Status::Held(Token::new(number).ok_or_else(|| {
            Error::Other(
                "the fencing tokens of this database are exhausted: the counter has reached 2^53".into(),
            )
        })?),
        "queued" | "behind" => {
            Status::Queued { ahead: small, look_again: self::span(span), foreign: kind == "behind" }
        }
        "capacity" => Status::Capacity(small),
        "full" => Status::Full,
        "taken" => Status::Refused,
        "missing" => Status::Missing,
        "busy" => Status::RowLocked,
        _ => Status::Gone,
    })
}
