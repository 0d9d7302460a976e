//! The fast path for uncontended locks.
//!
//! On MariaDB, such a lock is one row of `distributed_locks`, whose `owner_id` describes the claim. One statement acquires a
//! batch of them, and one releases it.
//!
//! On MySQL, only a row of `leasehold_claim` can draw a token, so the lock has the same two rows as after the general
//! procedure. `leasehold_take` acquires a single lock, and one statement releases it.
//!
//! A statement with several results, such as a call that returns rows, is sent as text. If it were prepared, ProxySQL would
//! close the connection after its first result.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::claim::{Claim, ClaimId, Manner};
use leasehold_core::kit::sql_table::MISSING;
use leasehold_core::{Standing, Token};
use mysql_async::prelude::Queryable;
use mysql_async::{Error, Params, Row, Statement};

use crate::error;
use crate::schema::loss::may_be_paused;
use crate::schema::owner_id::{CAPACITY_DIGITS, ID, ID_END, OWNER_MAX, TOKEN, TOKEN_DIGITS, TTL_DIGITS};
use crate::session::sql::{
    check_size, collect, first_column, get, hex, micros, missing_result, read, rows, send,
};
use crate::session::{Connection, DEAD_CLIENT_TIMEOUT, FastPath, NO_IDLE_TIMEOUT};
use crate::wire::item::Item;
use crate::wire::procedures::{self, Reply};
use crate::wire::survey::json_list;

/// An SQL condition for whether the engine is *alone*: no other token has been drawn since the one for this row, and no
/// claim waits anywhere in the database. It uses only integers, which cost the server less than text and fractions. The
/// clock is rounded down to whole seconds, which is safe because it can only make a waiter seem to exist for longer.
const IS_ALONE: &str = "NEXTVAL(leasehold_token) = LAST_INSERT_ID() + 1 AND NEXTVAL(leasehold_wait) < UNIX_TIMESTAMP() * 1000000";

/// An SQL expression that is zero if [`IS_ALONE`] holds, and otherwise makes the statement fail, because an unsigned
/// subtraction goes negative. Using `IF` instead would cost 5 µs more.
const REQUIRE_ALONE: &str = "((CAST(LAST_INSERT_ID() AS UNSIGNED) + 1 - NEXTVAL(leasehold_token))
    + (CAST(UNIX_TIMESTAMP() AS UNSIGNED) * 1000000 - NEXTVAL(leasehold_wait))) DIV 1000000000000000000";

/// The errors of [`insert_alone`] after which the engine falls back to [`upsert`]: `ER_DATA_OUT_OF_RANGE` and
/// `ER_DUP_ENTRY`.
const NOT_ALONE: [u16; 2] = [1690, 1062];

/// The cheapest statement that acquires free locks. It returns their tokens.
///
/// The statement draws a token before it has locked the row, so another client could acquire and release the lock in
/// between, with a higher token. It also does not check for a queue. To be safe, it therefore fails without effect unless
/// the engine [is alone](IS_ALONE) and the lock has no row.
fn insert_alone(rows: &str, session_check: &str) -> String {
    format!(
        "INSERT INTO distributed_locks (lock_name, owner_id, expires_at, created_at) VALUES {rows}
         RETURNING LAST_INSERT_ID() + {session_check} + {REQUIRE_ALONE}"
    )
}

/// The statement that acquires free locks while other clients are active.
///
/// `rows` has an [expired placeholder](with_placeholder) before each claim's row. So the claim's row always meets a
/// duplicate key, and the server evaluates it while the existing row is locked. It draws its token then, and takes the
/// existing row over if that has expired, the lock has no queue and there is no pause. `@leasehold_free` records whether the
/// last row was taken over. If the existing row belongs to the same claim, it is renewed, but never shortened.
fn upsert(rows: &str) -> String {
    let is_same_claim = format!("LEFT(owner_id, {ID_END}) = LEFT(VALUES(owner_id), {ID_END})");
    let may_be_paused = may_be_paused();
    format!(
        "INSERT INTO distributed_locks (lock_name, owner_id, expires_at, created_at) VALUES {rows}
             ON DUPLICATE KEY UPDATE
                owner_id = IF(@leasehold_free := expires_at <= SYSDATE(6) AND VALUES(owner_id) <> '' AND NOT {is_same_claim}
                                                 AND NOT EXISTS (SELECT 1 FROM leasehold_claim FORCE INDEX (PRIMARY) WHERE name = lock_name)
                                                 AND NOT ({may_be_paused}),
                              VALUES(owner_id), owner_id),
                created_at = IF(@leasehold_free, VALUES(created_at), created_at),
                expires_at = IF(@leasehold_free OR expires_at > SYSDATE(6) AND VALUES(expires_at) > expires_at AND {is_same_claim},
                                VALUES(expires_at), expires_at)"
    )
}

/// An [`upsert`] that returns an [`Upserted`] for each row.
fn upsert_returning(rows: &str, session_check: &str) -> String {
    let upsert = upsert(rows);
    format!(
        "{upsert} RETURNING IF(expires_at > SYSDATE(6), SUBSTRING(owner_id, {TOKEN}), ''), SUBSTRING(owner_id, {ID}), \
         {session_check} + ({IS_ALONE})"
    )
}

/// A row's token (empty if it has expired), its claim's id, and whether the engine [is alone](IS_ALONE).
type Upserted = (String, String, bool);

/// The statement that answers a try in one round trip. It reads the lock's row without locking it, and runs the [`upsert`] if
/// there is none. If there was a row, or the upsert did not acquire the lock, it calls the general procedure. It returns two
/// columns: the upsert's token or NULL, and the procedure's result.
///
/// The upsert has no `RETURNING`, because the driver cannot parse a result set that the statement's `EXIT HANDLER` has cut
/// short.
fn try_statement(conn: &Connection, peer: ClaimId, claim: &Claim) -> String {
    let (name, session_check) = (name_literal(claim), &conn.session_check);
    let upsert = upsert(&with_placeholder(&name, &literal_row(claim)));
    let mut call = String::new();
    procedures::call(&mut call, peer, "none", &[Item::Try(claim)]);
    let transaction = procedures::work_transaction(conn, true, &call);
    format!(
        "BEGIN NOT ATOMIC
             SELECT COUNT(*) = {session_check} INTO @leasehold_free FROM distributed_locks WHERE lock_name = {name};
             IF @leasehold_free THEN
                 BEGIN
                     DECLARE EXIT HANDLER FOR 1205 SET @leasehold_free = FALSE;
                     {upsert};
                 END;
             END IF;
             IF @leasehold_free THEN
                 SELECT LASTVAL(leasehold_token), '';
             ELSE
                 {transaction};
                 SELECT NULL, @leasehold_told;
             END IF;
         END"
    )
}

/// The call that acquires a free lock on MySQL.
fn take_statement(conn: &Connection, peer: ClaimId, claim: &Claim, is_try: bool) -> String {
    let Claim { id, capacity, meta, .. } = claim;
    let (name, ttl, owner) = (name_literal(claim), micros(claim.ttl), hex(&*meta.owner));
    let session_check = &conn.session_check;
    let call = format!(
        "CALL leasehold_take({is_try} + {session_check},x'{peer}',{name},'{id}',{ttl},{capacity},_utf8mb4 x'{owner}')"
    );
    // Only a try can leave a transaction open, because the procedure passes it to `leasehold_work`.
    if is_try {
        format!("SET SESSION {DEAD_CLIENT_TIMEOUT}; {call}; SET SESSION {NO_IDLE_TIMEOUT}")
    } else {
        call
    }
}

/// Runs a [`try_statement`] or a [`take_statement`]. Each returns the claim's token, or 0 if it did nothing, or NULL and the
/// general procedure's result for a try.
async fn acquire(conn: &mut Connection, claim: &Claim, statement: String) -> Result<Outcome, Error> {
    let result = rows(conn, statement).await;
    let rows = procedures::roll_back_on_error(conn, result).await?;
    let row = rows.first().ok_or_else(missing_result)?;
    match get::<Option<u64>>(row, 0)? {
        Some(token) => Ok(outcome(claim, Token::new(token))),
        None => procedures::parse_reply(&get::<String>(row, 1)?, &[Item::Try(claim)]).map(Outcome::Procedure),
    }
}

/// Releases a lock, unless its claim has moved to `leasehold_claim`.
const DELETE: &str = "DELETE FROM distributed_locks WHERE lock_name = ? AND owner_id LIKE ?";

/// Like [`DELETE`], for a JSON list of `[NAME, ID]` pairs, both in hexadecimal.
const DELETE_MANY: &str = "
    DELETE l FROM JSON_TABLE(?, '$[*]' COLUMNS (name VARCHAR(510) CHARACTER SET ascii PATH '$[0]',
                                                id CHAR(32) CHARACTER SET utf8mb4 PATH '$[1]')) j
      STRAIGHT_JOIN distributed_locks l
        ON l.lock_name = UNHEX(j.name) AND l.owner_id LIKE CONCAT('leasehold:', j.id, ' %') COLLATE utf8mb4_bin";

/// Selects those claims of a [`DELETE_MANY`] list that are in `leasehold_claim`, and so still have to be released. The
/// other claims were just deleted, or did not exist.
const IN_CLAIM_TABLE: &str = "
    SELECT j.id FROM JSON_TABLE(?, '$[*]' COLUMNS (name VARCHAR(510) CHARACTER SET ascii PATH '$[0]',
                                                   id CHAR(32) CHARACTER SET utf8mb4 PATH '$[1]')) j
     WHERE EXISTS (SELECT 1 FROM leasehold_claim FORCE INDEX (PRIMARY) WHERE name = UNHEX(j.name) AND id = UNHEX(j.id))";

/// Releases a lock on MySQL by deleting both of its rows, if its only claim is live, holds it exclusively and has no minimum
/// hold.
///
/// The derived table locks the lock's row before the claims are read, so that no claim can join meanwhile. It skips a row
/// that is already locked, for which a plain `DELETE` would wait a second. Its `LIMIT` keeps the server from merging it into the join.
fn delete_with_claim(session_check: &str) -> String {
    format!(
        "DELETE l, c
           FROM (SELECT lock_name FROM distributed_locks WHERE lock_name = ? LIMIT 1 FOR UPDATE SKIP LOCKED) locked
           STRAIGHT_JOIN distributed_locks l ON l.lock_name = locked.lock_name
           STRAIGHT_JOIN leasehold_claim c FORCE INDEX (PRIMARY) ON c.name = l.lock_name
           LEFT JOIN leasehold_claim other FORCE INDEX (PRIMARY) ON other.name = c.name AND other.seq <> c.seq
          WHERE l.owner_id = ? AND c.id = UNHEX(?) AND other.seq IS NULL AND c.keep_until = 0
            AND c.deadline > UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AND {session_check} = 0"
    )
}

impl Item<'_> {
    /// Whether the fast path can apply this item if its lock is uncontended.
    pub(crate) fn is_fast_path(&self) -> bool {
        match self {
            Self::Join(claim) | Self::Try(claim) => {
                let Claim { capacity, weight, at_least, meta, .. } = claim;
                let is_plain = weight == capacity && at_least.is_zero() && meta.payload.is_none();
                is_plain && meta.owner.is_ascii() && meta.owner.len() <= OWNER_MAX
            }
            Self::Leave(leave) => leave.manner == Manner::Release,
            Self::Refresh(_) => false,
        }
    }
}

/// What the fast path has done for a single item.
pub(crate) enum Outcome {
    Applied(Standing),
    /// The fast path did not grant a try, so the same statement ran the general procedure, with this reply.
    Procedure(Reply),
    /// The fast path did nothing, because the lock is contended or the connection has no fast path.
    Contended,
}

/// A statement that is prepared at its first use, because preparing costs a round trip.
#[derive(Debug)]
struct LazyStatement(String, Option<Statement>);

impl LazyStatement {
    async fn get(&mut self, conn: &mut Connection) -> Result<&Statement, Error> {
        match &mut self.1 {
            Some(statement) => Ok(statement),
            none => Ok(none.insert(conn.prep(&*self.0).await?)),
        }
    }

    /// Runs a statement that deletes a lock's row if it can release the lock.
    async fn release(&mut self, conn: &mut Connection, parameters: Params) -> Result<Outcome, Error> {
        let statement = self.get(conn).await?;
        let is_deleted = conn.exec_iter(statement, parameters).await?.affected_rows() > 0;
        Ok(if is_deleted { Outcome::Applied(Standing::Gone) } else { Outcome::Contended })
    }
}

/// The statements for single items on one connection.
#[derive(Debug)]
pub(crate) struct Prepared {
    peer: ClaimId,
    insert_alone: LazyStatement,
    upsert: LazyStatement,
    delete: LazyStatement,
    /// This statement is for MySQL. The others are for MariaDB.
    delete_with_claim: LazyStatement,
    /// Caches the formatted [`terms`] for the last claim's TTL and capacity, because the next claim usually has the same.
    last_terms: Option<((Duration, u32), String)>,
}

impl Prepared {
    pub(crate) fn new(conn: &Connection, peer: ClaimId) -> Self {
        let row = row("?", "?", "?", "?");
        let (rows, check) = (with_placeholder("?", &row), conn.session_check.clone());
        Self {
            peer,
            insert_alone: LazyStatement(insert_alone(&row, &check), None),
            upsert: LazyStatement(upsert_returning(&rows, &check), None),
            delete: LazyStatement(DELETE.to_owned(), None),
            delete_with_claim: LazyStatement(delete_with_claim(&check), None),
            last_terms: None,
        }
    }

    /// Runs one [fast-path](Item::is_fast_path) item. `alone` records whether the engine [was alone](IS_ALONE) at its last
    /// request. It selects the statement to try first, and is updated from the response.
    pub(crate) async fn run(
        &mut self,
        conn: &mut Connection,
        item: &Item<'_>,
        alone: &AtomicBool,
    ) -> Result<Outcome, Error> {
        match conn.fast_path {
            Some(FastPath::Sequence) => {}
            Some(FastPath::Procedure) => return Box::pin(self.run_on_mysql(conn, item)).await,
            None => return Ok(Outcome::Contended),
        }
        let name = item.name().as_str();
        let Some(claim) = item.claim() else {
            let pattern = [b"leasehold:", &item.id().hex()[..], b" %"].concat();
            return self.delete.release(conn, (name, pattern).into()).await;
        };
        if item.is_try() {
            let statement = try_statement(conn, self.peer, claim);
            return Box::pin(acquire(conn, claim, statement)).await;
        }
        let (owner, ttl) = (&*claim.meta.owner, micros(claim.ttl));
        if alone.load(Ordering::Relaxed) {
            let parameters = (name, self.owner_prefix(claim), owner, ttl);
            let statement = self.insert_alone.get(conn).await?;
            match conn.exec_first(statement, parameters).await {
                Err(e) if is_not_alone(&e) => {}
                token => return Ok(outcome(claim, token?.and_then(Token::new))),
            }
        }
        let parameters = (name, name, self.owner_prefix(claim), owner, ttl);
        let statement = self.upsert.get(conn).await?;
        let rows: Vec<Upserted> = conn.exec(statement, parameters).await?;
        Ok(outcome(claim, holders(&rows, alone).find(|(id, _)| *id == claim.id).map(|(_, token)| token)))
    }

    async fn run_on_mysql(&mut self, conn: &mut Connection, item: &Item<'_>) -> Result<Outcome, Error> {
        let result = match item.claim() {
            None => {
                let (name, id) = (item.name().as_str(), item.id().to_string());
                self.delete_with_claim.release(conn, (name, format!("leasehold:{id}"), id).into()).await
            }
            Some(claim) => {
                let statement = take_statement(conn, self.peer, claim, item.is_try());
                acquire(conn, claim, statement).await
            }
        };
        match result {
            // The fast path is optional. Its procedure was dropped (1305), this user may see it but not call it (1370), or the
            // server or a proxy cannot run prepared statements, which the general path does not need.
            Err(Error::Server(err)) if matches!(err.code, 1305 | 1370 | 1047 | 1235 | 1295 | 1615) => {
                conn.fast_path = None;
                Ok(Outcome::Contended)
            }
            result => result,
        }
    }

    /// The claim's `owner_id` up to its token.
    fn owner_prefix(&mut self, claim: &Claim) -> Vec<u8> {
        let key = (claim.ttl, claim.capacity);
        self.last_terms.take_if(|(last, _)| *last != key);
        let (_, terms) = self.last_terms.get_or_insert_with(|| (key, terms(claim)));
        [b"leasehold:", &claim.id.hex()[..], terms.as_bytes()].concat()
    }
}

fn outcome(claim: &Claim, token: Option<Token>) -> Outcome {
    token.map_or(Outcome::Contended, |token| Outcome::Applied(Standing::Held { token, ttl: claim.ttl }))
}

/// The id and token of each holder in the rows of [`upsert_returning`]. It also stores in `alone` whether the engine was
/// alone.
fn holders(rows: &[Upserted], alone: &AtomicBool) -> impl Iterator<Item = (ClaimId, Token)> {
    alone.store(rows.iter().any(|(.., is_alone)| *is_alone), Ordering::Relaxed);
    rows.iter().filter_map(|(token, id, _)| holder(token, id))
}

fn holder(token: &str, id: &str) -> Option<(ClaimId, Token)> {
    Some((id.parse().ok()?, Token::new(token.parse().ok()?)?))
}

/// Runs [fast-path](Item::is_fast_path) items of distinct locks on MariaDB, usually in one round trip. In `items`, the leaves
/// must come first.
///
/// It fills in `standings` for each item that it has applied, even if it then returns an error. Otherwise the caller would
/// repeat a leave that has succeeded, and report its claim as missing.
pub(crate) async fn run_many(
    conn: &mut Connection,
    items: &[Item<'_>],
    alone: &AtomicBool,
    standings: &mut [Option<Standing>],
) -> Result<(), Error> {
    let claims: Vec<&Claim> = items.iter().filter_map(Item::claim).collect();
    let leaves = &items[..items.len() - claims.len()];
    let (left, joined) = standings.split_at_mut(leaves.len());
    let list = json_list(leaves);
    let with_list = |sql: &str| sql.replace('?', &format!("'{list}'"));
    let mut is_alone = alone.load(Ordering::Relaxed);
    let acquire = if claims.is_empty() { String::new() } else { acquire_many(conn, &claims, is_alone) };
    let (deleted, mut inserted) = if leaves.is_empty() {
        (0, rows(conn, acquire).await)
    } else if claims.is_empty() {
        check_size(conn, list.len())?;
        // The prepared statement saves the server about 50 µs.
        (conn.exec_iter(DELETE_MANY, (&list,)).await?.affected_rows(), Ok(Vec::new()))
    } else {
        let results = send(conn, with_list(DELETE_MANY) + ";" + &acquire).await?;
        (results.affected_rows(), collect(results).await)
    };
    if is_alone && inserted.as_ref().is_err_and(is_not_alone) {
        is_alone = false;
        let upsert = acquire_many(conn, &claims, is_alone);
        inserted = rows(conn, upsert).await;
    }
    let acquired = inserted.and_then(|rows| {
        let parse = |row: &Row| Ok((get(row, 0)?, get(row, 1)?, is_alone || get(row, 2)?));
        rows.iter().map(parse).collect::<Result<Vec<Upserted>, Error>>()
    });
    if let Ok(rows @ [_, ..]) = acquired.as_deref() {
        let held: HashMap<ClaimId, Token> = holders(rows, alone).collect();
        for (standing, claim) in joined.iter_mut().zip(claims) {
            *standing = held.get(&claim.id).map(|&token| Standing::Held { token, ttl: claim.ttl });
        }
    }
    let mut remaining = Vec::new();
    if deleted < leaves.len() as u64 {
        let found = read(conn, &with_list(IN_CLAIM_TABLE)).await;
        let ids: Vec<String> = match found.and_then(|rows| first_column(&rows)) {
            Ok(ids) => ids,
            // A server's error would count as having had no effect, although some of the leaves are applied.
            Err(e @ Error::Server(_)) if deleted > 0 => return Err(Error::Other(e.into())),
            // If the joins have failed too, return their error, because their outcome may be unknown.
            Err(e) => return acquired.and(Err(e)),
        };
        remaining.extend(ids.iter().filter_map(|id| id.parse::<ClaimId>().ok()));
    }
    // The server reports only how many rows it has deleted, so the claims are known to have been missing only if it deleted
    // none.
    let ended = if deleted == 0 { MISSING } else { Standing::Gone };
    for (standing, leave) in left.iter_mut().zip(leaves) {
        *standing = (!remaining.contains(&leave.id())).then(|| ended.clone());
    }
    acquired.map(drop)
}

/// The statement that acquires the claims' locks. It returns a token and an id for each row.
fn acquire_many(conn: &Connection, claims: &[&Claim], is_alone: bool) -> String {
    if is_alone {
        let rows = claims.iter().map(|claim| literal_row(claim)).collect::<Vec<_>>().join(",");
        return format!("{}, SUBSTRING(owner_id, {ID})", insert_alone(&rows, &conn.session_check));
    }
    let rows = claims.iter().map(|claim| with_placeholder(name_literal(claim), &literal_row(claim)));
    upsert_returning(&rows.collect::<Vec<_>>().join(","), &conn.session_check)
}

/// Names and owners are sent in hexadecimal, which no server setting reinterprets.
fn name_literal(claim: &Claim) -> String {
    format!("x'{}'", hex(claim.name.as_str()))
}

/// The claim's [`row`], without parameters.
fn literal_row(claim: &Claim) -> String {
    let (prefix, owner) = (format_args!("'leasehold:{}{}'", claim.id, terms(claim)), hex(&*claim.meta.owner));
    row(name_literal(claim), prefix, format_args!("_utf8mb4 x'{owner}'"), micros(claim.ttl))
}

fn is_not_alone(e: &Error) -> bool {
    matches!(e, Error::Server(e) if NOT_ALONE.contains(&e.code)) && !error::is_session_replaced(e)
}

/// The values of a claim's row. `prefix` is its `owner_id` up to the token, which the server draws.
fn row(name: impl Display, prefix: impl Display, owner: impl Display, ttl: impl Display) -> String {
    format!(
        "({name},CONCAT({prefix},LPAD(LAST_INSERT_ID(NEXTVAL(leasehold_token)),{TOKEN_DIGITS},'0'),' ',{owner}),\
         SYSDATE(6)+INTERVAL {ttl} MICROSECOND,SYSDATE(6))"
    )
}

/// The values of an expired placeholder row for the lock, followed by `row`. [`upsert`] explains why.
fn with_placeholder(name: impl Display, row: &str) -> String {
    format!("({name},'',FROM_UNIXTIME(1),FROM_UNIXTIME(1)),{row}")
}

/// The part of `owner_id` between the claim's id and its token.
fn terms(Claim { ttl, capacity, .. }: &Claim) -> String {
    format!(" {:0TTL_DIGITS$} {capacity:0CAPACITY_DIGITS$} ", micros(*ttl))
}
