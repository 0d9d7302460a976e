//! What is said to the database, and what it answers.

use std::fmt::Write;
use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::claim::{Claim, ClaimId, ClaimRef, Leave, Manner, Refresh};
use leasehold_core::{Name, Token};
use mysql_async::prelude::{FromValue, Queryable};
use mysql_async::{Conn, Error, Row};

use crate::connect::Connection;
use crate::error;

/// One thing that a caller wants.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Item<'a> {
    Join(&'a Claim),
    Refresh(&'a Refresh),
    Leave(&'a Leave),
}

impl Item<'_> {
    pub(crate) fn name(&self) -> &Name {
        match self {
            Self::Join(claim) => &claim.name,
            Self::Refresh(ask) => &ask.claim.name,
            Self::Leave(ask) => &ask.claim.name,
        }
    }

    pub(crate) fn id(&self) -> ClaimId {
        match self {
            Self::Join(claim) => claim.id,
            Self::Refresh(ask) => ask.claim.id,
            Self::Leave(ask) => ask.claim.id,
        }
    }

    /// Whether both want the same, but for whom it is and of which lock.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Join(one), Self::Join(other)) => {
                let wishes = |claim: &Claim| (claim.ttl, claim.capacity, claim.weight, claim.at_least);
                wishes(one) == wishes(other) && one.meta == other.meta
            }
            (Self::Refresh(one), Self::Refresh(other)) => one.ttl == other.ttl,
            (Self::Leave(one), Self::Leave(other)) => one.manner == other.manner,
            _ => false,
        }
    }

    /// Of what is asked of one name at the same time, what makes room is done first.
    pub(crate) fn rank(&self) -> u8 {
        match self {
            Self::Leave(_) => 0,
            Self::Join(_) => 1,
            Self::Refresh(_) => 2,
        }
    }

    fn verb(&self) -> &'static str {
        match self {
            Self::Join(_) => "join",
            Self::Refresh(_) => "refresh",
            Self::Leave(ask) => match ask.manner {
                Manner::Release => "release",
                Manner::Revoke => "revoke",
                Manner::Evict => "evict",
            },
        }
    }
}

/// What to do about a row that somebody else has in hand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowWait {
    Skip,
    /// The only row is waited for, but so briefly that no renewal comes late.
    Brief,
    /// The first is waited for, the others are skipped.
    Wait,
}

/// How the database says that a claim stands.
#[derive(Clone, Debug)]
pub(crate) enum Status {
    Held(Token),
    Queued {
        ahead: u32,
        look_again: Duration,
        /// Whether another client's lock is in the way, and nobody tells when that goes.
        foreign: bool,
    },
    Capacity(u32),
    Full,
    Gone,
    /// Somebody else has the row in hand.
    Busy,
}

/// A claim of this engine's own that waited and holds now.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Successor {
    pub(crate) id: ClaimId,
    pub(crate) token: Token,
}

/// What came of one transaction.
#[derive(Debug, Default)]
pub(crate) struct Reply {
    /// One for each item.
    pub(crate) stands: Vec<Status>,
    pub(crate) successors: Vec<Successor>,
}

/// Whether a row is waited for that somebody else has in hand. By a single statement it is not; procedures see to that themselves,
/// and most of what they do fails in MariaDB 10.11 if it may not wait at all.
pub(crate) const IMPATIENT: &str = "SET SESSION innodb_lock_wait_timeout = /*M!100300 0 * */ 1"; // MySQL takes no less

/// The `SET` statement that precedes calls of procedures: it lets them wait for rows, and checks the session.
fn preamble(conn: &Connection) -> String {
    format!("SET SESSION innodb_lock_wait_timeout = 1, @leasehold_checked = {}", conn.session_check)
}

/// The statements that begin and commit a transaction.
///
/// Galera can roll a transaction back without an error, and run the remaining statements as if nothing had happened. There, a
/// savepoint keeps these from being committed, and a marker row, written first and deleted afterwards, proves the commit.
fn transaction(conn: &Connection) -> (&'static str, &'static str) {
    match conn.is_galera {
        true => (
            "SET autocommit = 0, @leasehold_marker = UNHEX(REPLACE(UUID(), '-', '')); BEGIN; SAVEPOINT leasehold_begun;
             INSERT INTO leasehold_note (peer, token, id, written) VALUES (@leasehold_marker, 0, '', UNIX_TIMESTAMP() * 1000000)",
            "RELEASE SAVEPOINT leasehold_begun; COMMIT; SET autocommit = 1;
             DELETE FROM leasehold_note WHERE peer = @leasehold_marker AND token = 0;
             SET @leasehold_begun = ROW_COUNT(); SET @leasehold_checked = ~0 + (@leasehold_begun <> 1)",
        ),
        false => ("BEGIN", "COMMIT"),
    }
}

/// Runs statements in one transaction and one round trip, and returns their rows. They may wait for row locks.
pub(crate) async fn atomically(conn: &mut Connection, statements: &str) -> Result<Vec<Row>, Error> {
    let (begin, commit) = transaction(conn);
    let sql =
        format!("{} {}; {begin}; {statements}; {commit}; {IMPATIENT}", conn.consistent_reads, preamble(conn));
    let answers = rows(conn, sql).await;
    whole(conn, answers).await
}

/// Does what is asked in one transaction and one round trip. Items of one name stand together, and those of them that are alike
/// are one call: it must name no claim twice. The statements in `first` begin the transaction.
pub(crate) async fn work(
    conn: &mut Connection,
    me: ClaimId,
    patience: RowWait,
    first: &str,
    items: &[Item<'_>],
) -> Result<Reply, Error> {
    let mut sql = String::with_capacity(256 + 64 * items.len());
    let (begin, commit) = transaction(conn);
    let _ = write!(sql, "{}, @leasehold_told = ''; {begin}; {first}", preamble(conn));
    if let (RowWait::Brief, Some(item)) = (patience, items.first()) {
        lock_briefly(&mut sql, item.name());
    }
    let (mut calls, mut patience) = (Vec::new(), patience);
    for of_one in items.chunk_by(|one, other| one.name() == other.name()) {
        // What is asked of one name stays in its order, also if the row is let go meanwhile.
        let mut word = std::mem::replace(&mut patience, RowWait::Skip).word();
        for alike in of_one.chunk_by(Item::is_like) {
            call(&mut sql, me, std::mem::replace(&mut word, "same"), alike);
            calls.push(alike);
        }
        if conn.certifies {
            touch(&mut sql, of_one[0].name());
        }
    }
    let _ = write!(sql, "{commit}; {IMPATIENT}; SELECT @leasehold_told");
    let answers = rows(conn, sql).await;
    match whole(conn, answers).await {
        Err(e) if error::is_statement_timeout(&e) => {
            Ok(Reply { stands: vec![Status::Busy; items.len()], successors: Vec::new() })
        }
        rows => told(&get::<String>(rows?.first().ok_or_else(unclear)?, 0)?, &calls),
    }
}

/// Locks a lock's row, or fails after 20 ms. Lock timeouts are whole seconds, and statement timeouts do not work in procedures.
fn lock_briefly(sql: &mut String, name: &Name) {
    let _ = write!(
        sql,
        "/*M!100300 SET STATEMENT max_statement_time = 0.02 FOR */ SELECT /*+ MAX_EXECUTION_TIME(20) */ 0 \
         INTO @leasehold_checked FROM distributed_locks WHERE lock_name = x'{}' FOR UPDATE;",
        hex(name.as_str())
    );
}

/// Changes a lock's row and changes it back. Row locks do not reach other nodes of a cluster, but of two transactions that write one
/// row only the first commits. Without this, two nodes could each admit a claim to the last free permit.
fn touch(sql: &mut String, name: &Name) {
    let name = hex(name.as_str());
    for sign in ['+', '-'] {
        let _ = write!(
            sql,
            "UPDATE distributed_locks SET expires_at = expires_at {sign} INTERVAL 1 SECOND \
             WHERE lock_name = x'{name}' AND NOT @leasehold_busy;"
        );
    }
}

/// Locks with claims that have been dead for a day, for nobody has asked for them since. It looks at so many only, for the tables
/// may be large.
const FORGOTTEN: &str = "
    SELECT DISTINCT name FROM (
        (SELECT lock_name AS name, IF(owner_id LIKE 'leasehold:%', UNIX_TIMESTAMP(expires_at) * 1000000, NULL) AS until
           FROM distributed_locks LIMIT 10000)
        UNION ALL (SELECT name, deadline FROM leasehold_claim LIMIT 10000)
    ) l WHERE until < (UNIX_TIMESTAMP() - 86400) * 1000000 ORDER BY name LIMIT 100";

/// Asks for them, by giving back what nobody has: that takes away what the dead have left.
pub(crate) async fn clean(conn: &mut Connection, me: ClaimId) -> Result<(), Error> {
    let names: Vec<Vec<u8>> = conn.query(FORGOTTEN).await?;
    let names = names.iter().filter_map(|name| Name::new(std::str::from_utf8(name).ok()?).ok());
    let nobody = |name| Leave { claim: ClaimRef { name, id: ClaimId(0) }, manner: Manner::Release };
    let asks: Vec<Leave> = names.map(nobody).collect();
    if !asks.is_empty() {
        work(conn, me, RowWait::Skip, "", &asks.iter().map(Item::Leave).collect::<Vec<_>>()).await?;
    }
    Ok(())
}

/// What came of a transaction. If a statement failed, what was done before it is undone.
async fn whole<T>(conn: &mut Conn, answer: Result<T, Error>) -> Result<T, Error> {
    // A connection that is closed next needs no rollback, and its failure would hide the server's reason.
    if answer.as_ref().is_err_and(|e| !error::is_of_the_connection(e)) {
        conn.query_drop(format!("ROLLBACK; {IMPATIENT}, autocommit = 1")).await?;
    }
    answer
}

impl RowWait {
    fn word(self) -> &'static str {
        match self {
            Self::Skip => "skip",
            Self::Brief | Self::Wait => "wait",
        }
    }
}

fn told(answers: &str, calls: &[&[Item<'_>]]) -> Result<Reply, Error> {
    let (mut told, mut answers) = (Reply::default(), answers.split(';'));
    for items in calls {
        let mut parts = answers.next().ok_or_else(unclear)?.split(',');
        let mut part = || parts.next().unwrap_or_default();
        let (kind, number) = (part(), part());
        let mut successors: HashMap<ClaimId, Token> =
            successors_of(part()).map(|successor| (successor.id, successor.token)).collect();
        let places = part().split(' ').filter_map(|place| place.split_once(':'));
        let places: HashMap<ClaimId, &str> =
            places.filter_map(|(id, place)| Some((id.parse().ok()?, place))).collect();
        for item in *items {
            let stands = match (successors.remove(&item.id()), places.get(&item.id())) {
                (Some(token), _) => Status::Held(token),
                (None, Some(place)) => {
                    let mut parts = place.split(':');
                    let mut part = || parts.next().unwrap_or_default();
                    stands(part(), part().parse().unwrap_or_default(), part().parse().ok())?
                }
                (None, None) => stands(kind, number.parse().unwrap_or_default(), None)?,
            };
            told.stands.push(stands);
        }
        told.successors.extend(successors.into_iter().map(|(id, token)| Successor { id, token }));
    }
    Ok(told)
}

fn unclear() -> Error {
    Error::Other("the response lacks the result of a call".into())
}

/// All rows of all statements, once all of them have been done.
pub(crate) async fn rows(conn: &mut Conn, sql: String) -> Result<Vec<Row>, Error> {
    let mut answers = conn.query_iter(sql).await?;
    let mut rows = Vec::new();
    while !answers.is_empty() {
        rows.extend(answers.collect::<Row>().await?);
    }
    // A statement that failed looks like the end of the answers until this is asked.
    answers.drop_result().await?;
    Ok(rows)
}

/// The rows of a statement, or `None` if the server or a proxy refuses it.
pub(crate) async fn if_permitted(conn: &mut Conn, statement: String) -> Result<Option<Vec<Row>>, Error> {
    match rows(conn, statement).await {
        Err(e) if !error::is_of_the_connection(&e) => Ok(None),
        answer => answer.map(Some),
    }
}

/// Renews many at once, each of a name of its own: how each stands, but for those for whom there is more to do.
pub(crate) async fn renew(conn: &mut Connection, asks: &[&Refresh]) -> Result<Vec<Option<Status>>, Error> {
    let each = |ask: &&Refresh| {
        format!("[\"{}\",\"{}\",{}]", hex(ask.claim.name.as_str()), ask.claim.id, micros(ask.ttl))
    };
    let list = asks.iter().map(each).collect::<Vec<_>>().join(",");
    of_many(conn, asks.len(), &format!("leasehold_renew('[{list}]')")).await
}

/// Puts many who are alike behind those who have their locks alone, each of a name of its own; else as [`renew`].
pub(crate) async fn follow(
    conn: &mut Connection,
    me: ClaimId,
    claims: &[&Claim],
) -> Result<Vec<Option<Status>>, Error> {
    let [Claim { ttl, capacity, meta, .. }, ..] = claims else { return Ok(Vec::new()) };
    let each = |claim: &&Claim| format!("[\"{}\",\"{}\"]", hex(claim.name.as_str()), claim.id);
    let (list, ttl) = (claims.iter().map(each).collect::<Vec<_>>().join(","), micros(*ttl));
    let call =
        format!("leasehold_follow(x'{me}','[{list}]',{ttl},{capacity},_utf8mb4 x'{}')", hex(&*meta.owner));
    of_many(conn, claims.len(), &call).await
}

/// Calls a procedure that tells how some of a list stand, by their place in it.
async fn of_many(conn: &mut Connection, count: usize, call: &str) -> Result<Vec<Option<Status>>, Error> {
    let (begin, commit) = transaction(conn);
    let sql = format!("{}; {begin}; CALL {call}; {commit}; {IMPATIENT}", preamble(conn));
    let answers = rows(conn, sql).await;
    let mut told = vec![None; count];
    for row in whole(conn, answers).await? {
        let (nth, kind): (usize, String) = (get(&row, 0)?, get(&row, 1)?);
        if let Some(slot) = told.get_mut(nth.wrapping_sub(1)) {
            *slot = Some(stands(&kind, get(&row, 2)?, get(&row, 3)?)?);
        }
    }
    Ok(told)
}

fn call(sql: &mut String, me: ClaimId, patience: &str, alike: &[Item<'_>]) {
    let [first, others @ ..] = alike else { return };
    let (verb, name, id) = (first.verb(), hex(first.name().as_str()), first.id());
    let _ = write!(sql, "CALL leasehold_work('{verb}','{patience}',x'{me}',x'{name}','{id}");
    for other in others {
        let _ = write!(sql, ",{}", other.id());
    }
    let _ = match first {
        Item::Join(claim) => write!(sql, "',{});", wishes(claim)),
        Item::Refresh(ask) => write!(sql, "',{},0,0,0,NULL,NULL);", micros(ask.ttl)),
        Item::Leave(_) => write!(sql, "',0,0,0,0,NULL,NULL);"),
    };
}

/// What a claim is to be. Names and what people write are sent as numbers: no setting of the server gives them another
/// meaning.
fn wishes(Claim { ttl, capacity, weight, at_least, meta, .. }: &Claim) -> String {
    let (ttl, at_least, owner) = (micros(*ttl), micros(*at_least), hex(&*meta.owner));
    let payload =
        meta.payload.as_ref().map_or("NULL".to_owned(), |text| format!("_utf8mb4 x'{}'", hex(&**text)));
    format!("{ttl},{capacity},{weight},{at_least},_utf8mb4 x'{owner}',{payload}")
}

/// As the digits of a hexadecimal literal.
pub(crate) fn hex(text: impl AsRef<[u8]>) -> String {
    let text = text.as_ref();
    let mut digits = String::with_capacity(2 * text.len());
    for byte in text {
        for digit in [byte >> 4, byte & 15] {
            digits.push(char::from_digit(digit.into(), 16).expect("four bits"));
        }
    }
    digits
}

fn stands(kind: &str, number: u64, span: Option<i64>) -> Result<Status, Error> {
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
        "busy" => Status::Busy,
        _ => Status::Gone,
    })
}

/// `ID:TOKEN ID:TOKEN ...`
fn successors_of(list: &str) -> impl Iterator<Item = Successor> {
    list.split_whitespace().filter_map(|successor| {
        let (id, token) = successor.split_once(':')?;
        Some(Successor { id: id.parse().ok()?, token: Token::new(token.parse().ok()?)? })
    })
}

/// A column of a row.
pub(crate) fn get<T: FromValue>(row: &Row, column: usize) -> Result<T, Error> {
    match row.get_opt(column) {
        Some(Ok(value)) => Ok(value),
        _ => Err(Error::Other(format!("column {column} of the response cannot be read").into())),
    }
}

pub(crate) fn micros(span: Duration) -> i64 {
    i64::try_from(span.as_micros()).unwrap_or(i64::MAX)
}

/// From microseconds; nothing ahead can die before now.
pub(crate) fn span(micros: Option<i64>) -> Duration {
    Duration::from_micros(micros.unwrap_or_default().max(0).unsigned_abs())
}
