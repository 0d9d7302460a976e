//! Requests and answers on the wire: what the scripts are given and what they say.

pub(crate) mod info;
pub(crate) mod sentinel;

use std::time::Duration;

use leasehold_core::claim::{ClaimId, Manner, Refresh, WAITING_TTL_MAX};
use leasehold_core::engine::Refusal;
use leasehold_core::kit::handoff::QueuePosition;
use leasehold_core::{Claim, Error, ErrorKind, Outcome, Result, Standing, Token};
use redis::{Cmd, Value};

use crate::schema::encoding::{digits_to, id_from, meta_to};
use crate::schema::keys::{InboxName, LockKey};
use crate::schema::script::Script;

/// A TTL in milliseconds, with one more: the server counts whole ones from a clock that it reads now and then.
pub(crate) fn millis(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX / 2) + 1
}

fn call<'a>(script: &Script, lock_keys: impl ExactSizeIterator<Item = &'a LockKey>) -> Cmd {
    let mut cmd = Cmd::with_capacity(4 + 4 * lock_keys.len(), 128 + 256 * lock_keys.len());
    cmd.arg("EVALSHA").arg(&script.sha).arg(lock_keys.len() * if script.names_all { 3 } else { 1 });
    for lock_key in lock_keys {
        cmd.arg(&lock_key.key);
        if script.names_all {
            let counter = lock_key.counter();
            cmd.arg([&counter[..], b":", lock_key.key.as_bytes()].concat()).arg(&counter[..]);
        }
    }
    cmd
}

/// The same request with the script itself, for a server that does not know it.
pub(crate) fn with_source(cmd: &Cmd, script: &Script) -> Cmd {
    let mut full = Cmd::new();
    full.arg("EVAL").arg(&script.source);
    for arg in cmd.args_iter().skip(2) {
        if let redis::Arg::Simple(bytes) = arg {
            full.arg(bytes);
        }
    }
    full
}

/// A `join` or `try_claim`, which may be sent by itself or in a batch.
#[derive(Clone, Debug)]
pub(crate) struct Join {
    pub(crate) lock_key: LockKey,
    pub(crate) id: ClaimId,
    /// The value of the plain key if the claim is alone, without its token.
    alone: Vec<u8>,
    ttl: u64,
    raise: Option<Token>,
    is_try: bool,
    /// Whether the connection has raised the slot's counter to the clock.
    raised: bool,
}

impl Join {
    pub(crate) fn new(
        lock_key: LockKey,
        claim: &Claim,
        inbox: InboxName,
        is_try: bool,
        raised: bool,
    ) -> Self {
        let ttl = millis(claim.ttl);
        let mut alone = Vec::with_capacity(192);
        alone.extend_from_slice(&claim.id.hex());
        alone.extend_from_slice(&lock_key.counter());
        digits_to::<10>(&mut alone, claim.capacity.into());
        digits_to::<10>(&mut alone, claim.weight.into());
        digits_to::<16>(&mut alone, u64::try_from(claim.at_least.as_micros()).unwrap_or(u64::MAX));
        digits_to::<16>(&mut alone, ttl.saturating_mul(1000));
        alone.extend_from_slice(&inbox);
        meta_to(&mut alone, &claim.meta);
        Self { lock_key, id: claim.id, alone, ttl, raise: claim.raise, is_try, raised }
    }

    /// The request for one or several joins. Trailing arguments that none of them needs are left out, because each costs the
    /// server time.
    pub(crate) fn cmd(script: &Script, some: &[Self]) -> Cmd {
        let mut cmd = call(script, some.iter().map(|join| &join.lock_key));
        let sends_try = some.iter().any(|join| join.is_try);
        let sends_raised = sends_try || some.iter().any(|join| !join.raised);
        let sends_proposal = sends_raised || some.iter().any(|join| join.raise.is_some());
        for join in some {
            cmd.arg(&join.alone[..]).arg(join.ttl);
            cmd.arg(sends_proposal.then(|| join.raise.map_or(0, Token::get)));
            cmd.arg(sends_raised.then_some(join.raised)).arg(sends_try.then_some(join.is_try));
        }
        cmd
    }
}

/// A `refresh` of several claims, each with whether this connection has raised its counter.
pub(crate) fn refresh<'a>(
    script: &Script,
    asks: impl ExactSizeIterator<Item = (&'a LockKey, &'a Refresh, bool)> + Clone,
) -> Cmd {
    let mut cmd = call(script, asks.clone().map(|(lock_key, _, _)| lock_key));
    for (lock_key, ask, raised) in asks {
        let mut arg = Vec::with_capacity(50);
        arg.extend_from_slice(&lock_key.tag);
        arg.extend_from_slice(&millis(ask.ttl).to_be_bytes()[2..]);
        arg.push(if raised { b'1' } else { b'0' });
        arg.extend_from_slice(&ask.raise.map_or(0, Token::get).to_be_bytes());
        arg.extend_from_slice(&ask.claim.id.hex());
        cmd.arg(&arg[..]);
    }
    cmd
}

/// Redirects a claim's notification to `inbox`.
pub(crate) fn redirect(script: &Script, lock_key: &LockKey, id: ClaimId, inbox: InboxName) -> Cmd {
    let mut cmd = call(script, std::iter::once(lock_key));
    cmd.arg(&lock_key.counter()[..]).arg(&id.hex()[..]).arg(&inbox[..]);
    cmd
}

/// A `leave`, which may be sent by itself or in a batch.
#[derive(Clone, Debug)]
pub(crate) struct Leave {
    pub(crate) lock_key: LockKey,
    pub(crate) id: ClaimId,
    /// The claim's id, and the key of the slot's counter.
    arg: [u8; 47],
    /// The successor that a local handoff has already notified.
    next: Option<ClaimId>,
    /// Which manner it is, if it is no mere release.
    how: Option<&'static str>,
}

impl Leave {
    pub(crate) fn new(lock_key: LockKey, id: ClaimId, manner: Manner, next: Option<ClaimId>) -> Self {
        let mut arg = [0; 47];
        arg[..32].copy_from_slice(&id.hex());
        arg[32..].copy_from_slice(&lock_key.counter());
        let how = match manner {
            Manner::Release => None,
            Manner::Revoke => Some("d"),
            Manner::Evict => Some("e"),
        };
        Self { lock_key, id, arg, next, how }
    }

    /// Several, or one. `script` is the one that fits them.
    pub(crate) fn cmd(script: &Script, some: &[Self]) -> Cmd {
        let mut cmd = call(script, some.iter().map(|leave| &leave.lock_key));
        let differ = some.iter().any(|leave| leave.how.is_some());
        for leave in some {
            match leave.next {
                None => cmd.arg(&leave.arg[..]),
                Some(next) => cmd.arg([&leave.arg[..], &next.hex()].concat()),
            };
            if differ {
                cmd.arg(leave.how.unwrap_or("r"));
            }
        }
        cmd
    }
}

/// Reads a queue. The reply is nil if the queue has more than `bytes_max`.
pub(crate) fn view(script: &Script, lock_key: &LockKey, bytes_max: Option<usize>) -> Cmd {
    let mut cmd = call(script, std::iter::once(lock_key));
    cmd.arg(&lock_key.tag[..]).arg(bytes_max);
    cmd
}

/// What a message in the inbox says: which claim is held now, and its token.
pub(crate) fn news_from(payload: &[u8]) -> Option<(ClaimId, Token)> {
    let (id, token) = payload.split_at_checked(32)?;
    let token = std::str::from_utf8(token).ok()?.parse().ok().and_then(Token::new)?;
    Some((id_from(id)?, token))
}

/// A claim's standing, whether another library's lock is ahead of it, and its position for local handoff.
pub(crate) struct StandingReply {
    pub(crate) standing: Standing,
    pub(crate) foreign: bool,
    pub(crate) behind: Option<QueuePosition>,
}

/// The answer to a `join` or `refresh`: a token, 0 for gone, -1 for busy, or `[what, …]`.
pub(crate) fn standing(operation: &'static str, value: &Value, ttl: Duration) -> Result<StandingReply> {
    let told = |standing| Ok(StandingReply { standing, foreign: false, behind: None });
    let odd = || odd(operation, value);
    match value {
        Value::Int(0) => told(Standing::Gone),
        Value::Int(-1) => told(Standing::Refused(Refusal::Busy)),
        Value::Int(token) => {
            let token = u64::try_from(*token).ok().and_then(Token::new).ok_or_else(odd)?;
            told(Standing::Held { token, ttl })
        }
        Value::Array(parts) => {
            let small = |n: i64| u32::try_from(n).map_err(|_| odd());
            match parts[..] {
                [
                    Value::Int(0),
                    Value::Int(ahead),
                    Value::Int(look),
                    Value::Int(foreign),
                    ref position @ ..,
                ] => Ok(StandingReply {
                    standing: Standing::Queued {
                        ahead: small(ahead)?,
                        ttl: ttl.min(WAITING_TTL_MAX),
                        look_again: Duration::from_micros(u64::try_from(look).unwrap_or(0)),
                    },
                    foreign: foreign == 1,
                    behind: behind(position, ahead == 1),
                }),
                [Value::Int(1), Value::Int(capacity)] => {
                    told(Standing::Refused(Refusal::Capacity { current: small(capacity)? }))
                }
                [Value::Int(2), Value::Int(max)] => {
                    told(Standing::Refused(Refusal::QueueFull { max: small(max)? }))
                }
                _ => Err(odd()),
            }
        }
        _ => Err(odd()),
    }
}

/// A waiter's predecessor, and the token that the waiter will get.
fn behind(position: &[Value], first: bool) -> Option<QueuePosition> {
    let [Value::BulkString(before), Value::Int(token)] = position else { return None };
    Some(QueuePosition { before: id_from(before)?, first, token: Token::new(u64::try_from(*token).ok()?)? })
}

/// An answer that no script of ours gives.
pub(crate) fn odd(operation: &'static str, value: &Value) -> Error {
    Error::new(ErrorKind::Unexpected, operation, format!("unexpected reply from the server: {value:?}"))
        .with_outcome(Outcome::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_is_never_cut_short() {
        assert_eq!(millis(Duration::from_nanos(1)), 2);
        assert_eq!(millis(Duration::from_millis(5)), 6);
    }
}
