//! The fast path for uncontended locks, which are one row each: one statement acquires a batch of them and
//! one releases it.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hashbrown::{HashMap, HashSet};
use leasehold_core::claim::{Claim, ClaimId, Manner};
use leasehold_core::{Standing, Token};
use mysql_async::prelude::Queryable;
use mysql_async::{Error, Statement};

use crate::connect::Connection;
use crate::error;
use crate::wire::{Item, hex, micros};

/// Takes locks that are free: puts their rows there, in which stands all that there is to know.
///
/// A token is drawn before its row is ours, so somebody else may have had the lock meanwhile, under a higher one; and there may
/// be a queue that is passed. If neither is out of the question, or if there is a row already, the server fails, and nothing
/// has been done.
fn lock(rows: &str, session_check: &str) -> String {
    format!(
        "INSERT INTO distributed_locks (lock_name, owner_id, expires_at, created_at) VALUES {rows}
         RETURNING LAST_INSERT_ID() + {session_check} + {ALONE_OR_FAIL}"
    )
}

const TOKEN: &str = "SUBSTRING(owner_id, 72, 16)";
const ID: &str = "SUBSTRING(owner_id, 11, 32)";

/// Whether nobody has drawn a token since that of this row was drawn, and nobody waits in this database. In whole numbers, which cost
/// the server less than texts and fractions; the clock is rounded down, to the safe side.
const ALONE: &str = "NEXTVAL(leasehold_token) = LAST_INSERT_ID() + 1 AND NEXTVAL(leasehold_wait) < UNIX_TIMESTAMP() * 1000000";

/// Nought if that is so, and otherwise an error, for a difference without a sign cannot be less than nought. With `IF` a lock takes
/// the server 5 us more.
const ALONE_OR_FAIL: &str = "((CAST(LAST_INSERT_ID() AS UNSIGNED) + 1 - NEXTVAL(leasehold_token))
    + (CAST(UNIX_TIMESTAMP() AS UNSIGNED) * 1000000 - NEXTVAL(leasehold_wait))) DIV 1000000000000000000";

/// `ER_DATA_OUT_OF_RANGE`, and `ER_DUP_ENTRY`.
const NOT_ALONE: [u16; 2] = [1690, 1062];

/// The same among others. Each row is put there twice: first as one that has expired, and again it finds itself, as it would
/// find another's that has expired. So the token is drawn once the row is ours, and nobody passes a queue. A row of the same
/// claim is renewed, but never shortened.
fn lock_among_others(rows: &str, session_check: &str) -> String {
    format!(
        "INSERT INTO distributed_locks (lock_name, owner_id, expires_at, created_at) VALUES {rows}
             ON DUPLICATE KEY UPDATE
                owner_id = IF(@leasehold_free := expires_at <= SYSDATE(6) AND VALUES(owner_id) <> '' AND NOT {SAME}
                                                 AND NOT EXISTS (SELECT 1 FROM leasehold_claim WHERE name = lock_name),
                              VALUES(owner_id), owner_id),
                created_at = IF(@leasehold_free, VALUES(created_at), created_at),
                expires_at = IF(@leasehold_free OR expires_at > SYSDATE(6) AND VALUES(expires_at) > expires_at AND {SAME},
                                VALUES(expires_at), expires_at)
         RETURNING IF(expires_at > SYSDATE(6), {TOKEN}, ''), {ID}, {session_check} + ({ALONE})"
    )
}

const SAME: &str = "LEFT(owner_id, 42) = LEFT(VALUES(owner_id), 42)";

/// Gives back one that nobody else has asked for.
const UNLOCK: &str = "DELETE FROM distributed_locks WHERE lock_name = ? AND owner_id LIKE ?";

/// The same for many, in a list that is given as JSON: each has its name in hexadecimal digits, and the claim's id.
const UNLOCK_MANY: &str = "
    DELETE l FROM JSON_TABLE(?, '$[*]' COLUMNS (name VARCHAR(510) PATH '$[0]', id CHAR(32) PATH '$[1]')) j
      STRAIGHT_JOIN distributed_locks l
        ON l.lock_name = UNHEX(j.name) AND l.owner_id LIKE CONCAT('leasehold:', CONVERT(j.id USING utf8mb4), ' %') COLLATE utf8mb4_bin";

/// Which of these are there and not alone. The others are gone, as they are if somebody gives up who was never heard.
const NOT_UNLOCKED: &str = "
    SELECT j.id FROM JSON_TABLE(?, '$[*]' COLUMNS (name VARCHAR(510) PATH '$[0]', id CHAR(32) PATH '$[1]')) j
     WHERE EXISTS (SELECT 1 FROM leasehold_claim WHERE name = UNHEX(j.name) AND id = UNHEX(j.id))";

/// So long may an owner be who is written into the row.
const OWNER_MAX: usize = 255 - 88;

impl Item<'_> {
    /// Whether one statement does it if it is of nobody else's concern.
    pub(crate) fn is_fast_path(&self) -> bool {
        match self {
            Self::Join(Claim { capacity, weight, at_least, meta, .. }) => {
                let plain = weight == capacity && at_least.is_zero() && meta.payload.is_none();
                plain && meta.owner.is_ascii() && meta.owner.len() <= OWNER_MAX
            }
            Self::Leave(ask) => ask.manner == Manner::Release,
            Self::Refresh(_) => false,
        }
    }
}

/// What a lone caller asks, prepared on its connection.
#[derive(Debug)]
pub(crate) struct Prepared {
    lock: Statement,
    lock_among_others: Statement,
    unlock: Statement,
    /// The TTL and the capacity of the last claim, which are mostly those of the next, and their [`terms`].
    last: Option<((Duration, u32), String)>,
}

/// Runs one [fast-path](Item::is_fast_path) request. Returns `None`, without effect, if the lock is contended. `alone` records
/// whether no other client was active.
pub(crate) async fn one(
    conn: &mut Connection,
    prepared: &mut Option<Prepared>,
    item: &Item<'_>,
    alone: &AtomicBool,
) -> Result<Option<Standing>, Error> {
    let Prepared { lock, lock_among_others, unlock, last } = match prepared {
        Some(prepared) => prepared,
        None => prepared.insert(Box::pin(prepare(conn)).await?),
    };
    let name = item.name().as_str();
    let Item::Join(claim) = item else {
        let own = [b"leasehold:", &item.id().hex()[..], b" %"].concat();
        return Ok(
            (conn.exec_iter(&*unlock, (name, own)).await?.affected_rows() == 1).then_some(Standing::Gone)
        );
    };
    let (owner, ttl) = (&*claim.meta.owner, micros(claim.ttl));
    let of = (claim.ttl, claim.capacity);
    if last.as_ref().is_none_or(|(known, _)| *known != of) {
        *last = Some((of, terms(claim)));
    }
    let terms = last.as_ref().map_or("", |(_, terms)| terms);
    let own = || [b"leasehold:", &claim.id.hex()[..], terms.as_bytes()].concat();
    let held = |token| Token::new(token).map(|token| Standing::Held { token, ttl: claim.ttl });
    if alone.load(Ordering::Relaxed) {
        match conn.exec_first(&*lock, (name, own(), owner, ttl)).await {
            Err(e) if is_not_alone(&e) => {}
            token => return Ok(token?.and_then(held)),
        }
    }
    let answers: Vec<Answer> = conn.exec(&*lock_among_others, (name, name, own(), owner, ttl)).await?;
    alone.store(answers.iter().any(|(.., alone)| *alone), Ordering::Relaxed);
    let id = claim.id.to_string();
    Ok(answers.iter().find_map(|(token, holder, _)| held(token.parse().ok()?).filter(|_| *holder == id)))
}

async fn prepare(conn: &mut Connection) -> Result<Prepared, Error> {
    let (row, check) = (row("?", "?", "?", "?"), conn.session_check.clone());
    Ok(Prepared {
        lock: conn.prep(lock(&row, &check)).await?,
        lock_among_others: conn.prep(lock_among_others(&twice("?", &row), &check)).await?,
        unlock: conn.prep(UNLOCK).await?,
        last: None,
    })
}

/// The same for many, each of a lock of its own.
pub(crate) async fn many(
    conn: &mut Connection,
    items: &[Item<'_>],
    alone: &AtomicBool,
) -> Result<Vec<Option<Standing>>, Error> {
    let (mut joins, mut leaves) = (Vec::new(), Vec::new());
    for item in items {
        match item {
            Item::Join(claim) => joins.push(*claim),
            _ => leaves.push(item),
        }
    }
    let left = if leaves.is_empty() { HashSet::new() } else { give_back(conn, &leaves).await? };
    let held = if joins.is_empty() { HashMap::new() } else { take(conn, &joins, alone).await? };
    let standing = |item: &Item<'_>| match item {
        Item::Join(claim) => held.get(&claim.id).map(|&token| Standing::Held { token, ttl: claim.ttl }),
        _ => left.contains(&item.id()).then_some(Standing::Gone),
    };
    Ok(items.iter().map(standing).collect())
}

/// Which of these are gone now.
async fn give_back(conn: &mut Connection, leaves: &[&Item<'_>]) -> Result<HashSet<ClaimId>, Error> {
    let each = |item: &&Item<'_>| format!("[\"{}\",\"{}\"]", hex(item.name().as_str()), item.id());
    let list = format!("[{}]", leaves.iter().map(each).collect::<Vec<_>>().join(","));
    conn.exec_drop(UNLOCK_MANY, (&list,)).await?;
    let mut left: HashSet<ClaimId> = leaves.iter().map(|item| item.id()).collect();
    if conn.affected_rows() < leaves.len() as u64 {
        let more: Vec<String> = conn.exec(NOT_UNLOCKED, (&list,)).await?;
        for id in more.iter().filter_map(|id| id.parse::<ClaimId>().ok()) {
            left.remove(&id);
        }
    }
    Ok(left)
}

/// The tokens of those of these that are held now.
async fn take(
    conn: &mut Connection,
    claims: &[&Claim],
    alone: &AtomicBool,
) -> Result<HashMap<ClaimId, Token>, Error> {
    let held = |token: &String, id: &String| Some((id.parse().ok()?, Token::new(token.parse().ok()?)?));
    let once = |claim: &&Claim| {
        let (name, owner) = (hex(claim.name.as_str()), hex(&*claim.meta.owner));
        let (name, owner) = (format_args!("x'{name}'"), format_args!("_utf8mb4 x'{owner}'"));
        row(name, format_args!("'leasehold:{}{}'", claim.id, terms(claim)), owner, micros(claim.ttl))
    };
    if alone.load(Ordering::Relaxed) {
        let rows = claims.iter().map(once).collect::<Vec<_>>().join(",");
        let sql = format!("{}, {ID}", lock(&rows, &conn.session_check));
        match conn.query::<(String, String), _>(sql).await {
            Err(e) if is_not_alone(&e) => {}
            answers => return Ok(answers?.iter().filter_map(|(token, id)| held(token, id)).collect()),
        }
    }
    let twice = |claim: &&Claim| twice(format_args!("x'{}'", hex(claim.name.as_str())), &once(claim));
    let rows = claims.iter().map(twice).collect::<Vec<_>>().join(",");
    let sql = lock_among_others(&rows, &conn.session_check);
    let answers: Vec<Answer> = conn.query(sql).await?;
    alone.store(answers.iter().any(|(.., alone)| *alone), Ordering::Relaxed);
    Ok(answers.iter().filter_map(|(token, id, _)| held(token, id)).collect())
}

/// Under which token a row is held and by which claim, and whether nobody else was about.
type Answer = (String, String, bool);

fn is_not_alone(e: &Error) -> bool {
    matches!(e, Error::Server(e) if NOT_ALONE.contains(&e.code)) && !error::is_session_replaced(e)
}

fn row(name: impl Display, own: impl Display, owner: impl Display, ttl: impl Display) -> String {
    format!(
        "({name},CONCAT({own},LPAD(LAST_INSERT_ID(NEXTVAL(leasehold_token)),16,'0'),' ',{owner}),\
         SYSDATE(6)+INTERVAL {ttl} MICROSECOND,SYSDATE(6))"
    )
}

fn twice(name: impl Display, row: &str) -> String {
    format!("({name},'',FROM_UNIXTIME(1),FROM_UNIXTIME(1)),{row}")
}

/// What stands in a row between the claim's id and its token.
fn terms(Claim { ttl, capacity, .. }: &Claim) -> String {
    format!(" {:016} {capacity:010} ", micros(*ttl))
}
