//! Decodes the database's reply to a request. The comments in `schema/routines/` define its rows, starting with `work.sql`.

use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::engine::Refusal;
use leasehold_core::kit::handoff::QueuePosition;
use leasehold_core::ledger::QUEUE_CLAIMS_MAX;
use leasehold_core::{ClaimId, Token};
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, Type};

use crate::error::PgResult;

/// The state of a claim in the database.
#[derive(Clone, Debug)]
pub(crate) enum Status {
    Held(Token),
    Queued(Queued),
    Refused(Refusal),
    /// The request was a leave, and the claim did not exist.
    Missing,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Queued {
    pub(crate) ahead: u32,
    /// The minimum number of releases before the claim can be granted.
    pub(crate) handoffs: u32,
    pub(crate) look_again: Duration,
    /// Whether another program holds the lock. Its release sends no notification.
    pub(crate) foreign: bool,
    /// The token that the claim will have when it is granted. Schema versions before 107 return it only together with
    /// `behind`.
    pub(crate) token: Option<Token>,
    /// The claim's predecessor. It is known only if this claim and all claims ahead of it are exclusive.
    pub(crate) behind: Option<QueuePosition>,
}

/// A waiter that the request has granted the lock.
#[derive(Clone, Debug)]
pub(crate) struct Successor {
    pub(crate) id: ClaimId,
    pub(crate) token: Token,
    /// The channel to notify.
    pub(crate) peer: String,
}

/// Why a statement did nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Skipped {
    /// The database is not the one that the session has checked.
    Changed,
    /// The statement waited too long behind other leasehold requests.
    Crowded,
    /// Another transaction keeps a row locked.
    Blocked,
}

/// The result of one statement. A requested claim that has no status here no longer exists, unless its lock is `busy` or the
/// statement was `skipped`.
#[derive(Debug, Default)]
pub(crate) struct Reply {
    pub(crate) statuses: HashMap<ClaimId, Status>,
    /// The names of the locks that the statement skipped because another transaction has locked their rows.
    pub(crate) busy: Vec<String>,
    pub(crate) successors: Vec<Successor>,
    pub(crate) skipped: Option<Skipped>,
}

/// The values of the result column `nth`. A function returns one value in each row, whereas the procedure
/// `leasehold_request` returns them all as an array in its only row.
fn column<'a, T: FromSql<'a>>(rows: &'a [Row], nth: usize) -> PgResult<Vec<Option<T>>> {
    match rows {
        [row] if row.columns().first().is_some_and(|first| *first.type_() == Type::TEXT_ARRAY) => {
            Ok(row.try_get::<_, Option<_>>(nth)?.unwrap_or_default())
        }
        _ => rows.iter().map(|row| row.try_get(nth)).collect(),
    }
}

impl Reply {
    pub(crate) fn of(rows: &[Row]) -> PgResult<Self> {
        let mut reply = Self::default();
        if let [row] = rows
            && row.len() == 1
        {
            let parse = |text: Option<&str>| text?.parse().ok();
            for &[kind, claim, number, micros, detail] in row.try_get::<_, Vec<_>>(0)?.as_chunks().0 {
                reply.add_row([kind, claim, detail], parse(number), parse(micros));
            }
            return Ok(reply);
        }
        let texts = [column(rows, 0)?, column(rows, 1)?, column(rows, 4)?];
        let (mut numbers, mut spans) = (column(rows, 2)?.into_iter(), column(rows, 3)?.into_iter());
        for nth in 0..texts[0].len() {
            let texts = texts.each_ref().map(|column| *column.get(nth)?);
            reply.add_row(texts, numbers.next().flatten(), spans.next().flatten());
        }
        Ok(reply)
    }

    fn add_row(&mut self, texts: [Option<&str>; 3], number: Option<i64>, micros: Option<i64>) {
        let [kind, claim, detail] = texts.map(Option::unwrap_or_default);
        match (kind, claim.parse()) {
            ("changed", _) => self.skipped = Some(Skipped::Changed),
            ("crowded", _) => self.skipped = Some(Skipped::Crowded),
            ("blocked", _) => self.skipped = Some(Skipped::Blocked),
            ("busy", _) => self.busy.push(detail.to_owned()),
            ("missing", _) => {
                self.statuses.extend(detail.parse().ok().map(|id: ClaimId| (id, Status::Missing)))
            }
            (_, Ok(id)) => {
                self.add(kind, id, number.unwrap_or_default().unsigned_abs(), span(micros), detail)
            }
            _ => {}
        }
    }

    fn add(&mut self, kind: &str, id: ClaimId, number: u64, look_again: Duration, detail: &str) {
        let count = u32::try_from(number).unwrap_or(u32::MAX);
        let status = match (kind, Token::new(number)) {
            ("heir", Some(token)) => {
                return self.successors.push(Successor { id, token, peer: detail.to_owned() });
            }
            ("held", Some(token)) => Status::Held(token),
            ("queued" | "behind", _) => {
                Status::Queued(Queued::new(count, look_again, kind == "behind", detail))
            }
            ("refused", _) => Status::Refused(Refusal::Busy),
            ("capacity", _) => Status::Refused(Refusal::Capacity { current: count }),
            ("full", _) => Status::Refused(Refusal::QueueFull { max: QUEUE_CLAIMS_MAX as u32 }),
            _ => return,
        };
        self.statuses.insert(id, status);
    }
}

impl Queued {
    /// `detail` is `PREVIOUS_ID:TOKEN`, `TOKEN HANDOFFS` or empty.
    fn new(ahead: u32, look_again: Duration, foreign: bool, detail: &str) -> Self {
        let position =
            parse_id_token(detail).map(|(before, token)| QueuePosition { before, first: ahead == 1, token });
        let (token, handoffs) = detail.split_once(' ').unwrap_or_default();
        Self {
            ahead,
            handoffs: handoffs.parse().unwrap_or(ahead),
            look_again,
            foreign,
            token: position.map(|position| position.token).or_else(|| Token::new(token.parse().ok()?)),
            behind: position.filter(|_| !foreign),
        }
    }
}

/// Parses `ID:TOKEN`.
pub(crate) fn parse_id_token(text: &str) -> Option<(ClaimId, Token)> {
    let (id, number) = text.split_once(':')?;
    Some((id.parse().ok()?, Token::new(number.parse().ok()?)?))
}

/// Converts microseconds to a duration, which is zero if the number is missing or negative.
pub(crate) fn span(micros: Option<i64>) -> Duration {
    Duration::from_micros(micros.unwrap_or_default().max(0).unsigned_abs())
}
