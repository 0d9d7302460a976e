//! The arguments of a request, and their validation. The core checks the limits of each engine.

use std::collections::HashSet;
use std::time::Duration;

use leasehold::{CAPACITY_MAX, Name, Pool, Token};
use serde::Deserialize;

use crate::{Failure, JobSpec, ReservationKey, Result};

const MILLIS_MAX: f64 = 100.0 * 365.0 * 24.0 * 3600.0 * 1000.0;

/// What a request asks for.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    /// A mutex.
    #[default]
    Mutex,
    /// Shared access to a reader/writer lock.
    Read,
    /// Exclusive access to a reader/writer lock.
    Write,
    /// Permits of a semaphore.
    Permits,
    /// Several mutexes together.
    All,
    /// Any free member of a pool.
    Pool,
    /// A mutex under which a job's start is recorded.
    Job,
    /// A candidacy in an election.
    Campaign,
}

/// The arguments of a request, as the application gave them.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Spec {
    /// The kind of lock.
    pub kind: Kind,
    /// One name, or for [`Kind::All`] several.
    pub names: Vec<String>,
    /// How long to wait: by default without a limit, and with 0 not at all.
    pub timeout_ms: Option<f64>,
    /// The TTL; by default the client's.
    pub ttl_ms: Option<f64>,
    /// The minimum hold.
    pub at_least_ms: Option<f64>,
    /// The maximum hold.
    pub at_most_ms: Option<f64>,
    /// Text that `inspect` shows; for a campaign, the address.
    pub payload: Option<String>,
    /// Declares that the storage checks the token.
    pub fenced: bool,
    /// Shares the hold that the same owner already has, instead of waiting for it.
    pub reentrant: bool,
    /// Names the work that the caller skips if the lock is busy. A skip logs a warning if the holder is not doing the same
    /// work.
    pub skips: Option<String>,
    /// How many permits the semaphore has.
    pub capacity: i64,
    /// How many of them to take; by default 1.
    pub weight: Option<i64>,
    /// The members of the pool.
    pub members: Vec<String>,
    /// Names a reservation of the lock. An acquisition then works under it.
    pub reservation: Option<ReservationKey>,
    /// The schedule of the job.
    pub job: JobSpec,
    /// How long before the end of its lease a leader steps down.
    pub grace_ms: Option<f64>,
    /// Makes a campaign wait for an engine that is unreachable at its start, and retry every error after its first success.
    pub keep_trying: bool,
    /// Makes a campaign with `keep_trying` fail if it cannot connect at its start, instead of waiting for the engine.
    pub must_connect: bool,
}

impl Spec {
    /// Checks the names and what goes with them, and returns the names of all locks that the request may take.
    pub(crate) fn locks(&self) -> Result<Vec<Name>> {
        let problem = match (self.kind, &self.names[..]) {
            (_, []) => "no lock was named; name at least one",
            (kind, [_, _, ..]) if kind != Kind::All => "only mutexes can be locked together; give one name",
            (_, names @ [_, _, ..]) if names.iter().collect::<HashSet<_>>().len() < names.len() => {
                "a lock is named twice, and would wait for itself; name each once"
            }
            (Kind::Permits | Kind::Pool | Kind::Job | Kind::Campaign, _) if self.reentrant => {
                "a semaphore, a pool, a job or an election cannot be reentrant; leave that option out"
            }
            (Kind::Pool, [name]) => return Ok(Pool::names(name, &self.members)?),
            (_, names) => return names.iter().map(|name| Ok(Name::new(name)?)).collect(),
        };
        Err(Failure::invalid(problem))
    }

    /// The capacity and the weight; both are 1 unless this is a semaphore.
    pub(crate) fn permits(&self) -> Result<(u32, u32)> {
        if self.kind != Kind::Permits {
            return Ok((1, 1));
        }
        let capacity = count("the semaphore's number of permits", self.capacity, CAPACITY_MAX)?;
        Ok((capacity, count("the number of permits to take", self.weight.unwrap_or(1), capacity)?))
    }
}

pub(crate) fn count(what: &str, value: i64, max: u32) -> Result<u32> {
    let count = u32::try_from(value).ok().filter(|count| (1..=max).contains(count));
    count.ok_or_else(|| Failure::invalid(format!("{what} is {value}; use 1 to {max}")))
}

pub(crate) fn token(value: i64) -> Result<Token> {
    let token = u64::try_from(value).ok().and_then(Token::new);
    token.ok_or_else(|| Failure::invalid(format!("{value} is no token; pass the result of `reserve`")))
}

pub(crate) fn duration(what: &str, millis: Option<f64>) -> Result<Option<Duration>> {
    match millis {
        Some(millis) if !(0.0..=MILLIS_MAX).contains(&millis) => Err(Failure::invalid(format!(
            "{what} must be between 0 and 100 years, not {millis} ms; correct it or leave it out"
        ))),
        _ => Ok(millis.map(|millis| Duration::from_secs_f64(millis.abs() / 1000.0))),
    }
}

pub(crate) fn positive_duration(what: &str, millis: Option<f64>) -> Result<Option<Duration>> {
    if millis.is_some_and(|millis| millis <= 0.0) {
        return Err(Failure::invalid(format!("{what} must be more than 0; correct it or leave it out")));
    }
    duration(what, millis)
}
