//! Requests and replies as plain data.
//!
//! This file builds the arguments of the scripts and parses their answers, and `origin` parses what a script adds about its
//! master. `info`, `nodes` and `sentinel` have the replies to `INFO`, to `CLUSTER NODES` and of the Sentinels.

pub(crate) mod info;
pub(crate) mod nodes;
pub(crate) mod origin;
pub(crate) mod sentinel;

use std::time::Duration;

use leasehold_core::claim::{ClaimId, Manner, Refresh, WAITING_TTL_MAX};
use leasehold_core::engine::Refusal;
use leasehold_core::kit::handoff::QueuePosition;
use leasehold_core::{Claim, Error, ErrorKind, Outcome, Result, Standing, Token};
use redis::{Arg, Cmd, ToRedisArgs, Value};

use crate::schema::encoding::{parse_id, write_digits, write_meta};
use crate::schema::keys::{InboxName, LockKey};
use crate::schema::script::Script;

/// Converts a TTL to milliseconds, rounding up. It adds one more, because the server counts whole milliseconds from a
/// cached clock reading, and the key must not expire early.
pub(crate) fn millis(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX / 2) + 1
}

fn call<'a>(script: &Script, lock_keys: impl ExactSizeIterator<Item = &'a LockKey>) -> Cmd {
    let mut cmd = Cmd::with_capacity(4 + 4 * lock_keys.len(), 128 + 256 * lock_keys.len());
    cmd.arg("EVALSHA").arg(&script.sha).arg(lock_keys.len() * if script.declares_all_keys { 3 } else { 1 });
    for lock_key in lock_keys {
        cmd.arg(&lock_key.key);
        if script.declares_all_keys {
            cmd.arg(&lock_key.derived());
        }
    }
    cmd
}

/// The command's name and its arguments.
pub(crate) fn words(cmd: &Cmd) -> Vec<&[u8]> {
    cmd.args_iter().filter_map(|arg| if let Arg::Simple(bytes) = arg { Some(bytes) } else { None }).collect()
}

/// Turns an `EVALSHA` request into an `EVAL` with the script's source, for a server that does not have the script.
pub(crate) fn with_source(cmd: &Cmd, script: &Script) -> Option<Cmd> {
    let [b"EVALSHA", _, ref rest @ ..] = words(cmd)[..] else { return None };
    Some(Cmd::new().arg("EVAL").arg(&script.source).arg(rest).take())
}

/// Adds the derived keys to a script call that declares only one lock's own key. Returns `None` for any other call.
pub(crate) fn with_all_keys(cmd: &Cmd) -> Option<Cmd> {
    let [name, script, b"1", key, ref rest @ ..] = words(cmd)[..] else { return None };
    let derived = LockKey::new("", str::from_utf8(key).ok()?).derived();
    Some(Cmd::new().arg(name).arg(script).arg(3).arg(key).arg(&derived).arg(rest).take())
}

/// Escapes the glob characters in `text`, so that the resulting pattern matches only that text.
pub(crate) fn escaped(text: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    for byte in text.bytes() {
        if matches!(byte, b'*' | b'?' | b'[' | b']' | b'\\' | b'^') {
            out.push(b'\\');
        }
        out.push(byte);
    }
    out
}

/// A `join` or `try_claim`, which may be sent by itself or in a batch.
#[derive(Clone, Debug)]
pub(crate) struct Join {
    pub(crate) lock_key: LockKey,
    pub(crate) id: ClaimId,
    /// The encoded claim. With the token appended, this is the value of the lock's key while the claim is uncontended.
    encoded: Vec<u8>,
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
        let mut encoded = Vec::with_capacity(192);
        encoded.extend_from_slice(&claim.id.hex());
        encoded.extend_from_slice(&lock_key.counter());
        write_digits::<10>(&mut encoded, claim.capacity.into());
        write_digits::<10>(&mut encoded, claim.weight.into());
        write_digits::<16>(&mut encoded, u64::try_from(claim.at_least.as_micros()).unwrap_or(u64::MAX));
        write_digits::<16>(&mut encoded, ttl.saturating_mul(1000));
        encoded.extend_from_slice(&inbox);
        write_meta(&mut encoded, &claim.meta);
        Self { lock_key, id: claim.id, encoded, ttl, raise: claim.raise, is_try, raised }
    }

    /// The request for one or several joins. Trailing arguments that none of them needs are left out, because each costs the
    /// server time.
    pub(crate) fn cmd(script: &Script, batch: &[Self]) -> Cmd {
        let mut cmd = call(script, batch.iter().map(|join| &join.lock_key));
        let sends_try = batch.iter().any(|join| join.is_try);
        let sends_raised = sends_try || batch.iter().any(|join| !join.raised);
        let sends_proposal = sends_raised || batch.iter().any(|join| join.raise.is_some());
        for join in batch {
            cmd.arg(&join.encoded[..]).arg(join.ttl);
            cmd.arg(sends_proposal.then(|| join.raise.map_or(0, Token::get)));
            cmd.arg(sends_raised.then_some(join.raised)).arg(sends_try.then_some(join.is_try));
        }
        cmd
    }
}

/// Builds the request that renews these claims. Each comes with a flag for whether this connection has already raised
/// its slot's counter to the server's clock.
pub(crate) fn refresh<'a>(
    script: &Script,
    claims: impl ExactSizeIterator<Item = (&'a LockKey, &'a Refresh, bool)> + Clone,
) -> Cmd {
    let mut cmd = call(script, claims.clone().map(|(lock_key, _, _)| lock_key));
    for (lock_key, refresh, raised) in claims {
        let mut arg = Vec::with_capacity(50);
        arg.extend_from_slice(&lock_key.tag);
        arg.extend_from_slice(&millis(refresh.ttl).to_be_bytes()[2..]);
        arg.push(if raised { b'1' } else { b'0' });
        arg.extend_from_slice(&refresh.raise.map_or(0, Token::get).to_be_bytes());
        arg.extend_from_slice(&refresh.claim.id.hex());
        cmd.arg(&arg[..]);
    }
    cmd
}

/// Calls a script about one lock, whose arguments are the key of the slot's counter and then `rest`.
pub(crate) fn about(script: &Script, lock_key: &LockKey, rest: impl ToRedisArgs) -> Cmd {
    let mut cmd = call(script, std::iter::once(lock_key));
    cmd.arg(&lock_key.counter()[..]).arg(rest);
    cmd
}

/// Redirects a claim's notification to `inbox`.
pub(crate) fn redirect(script: &Script, lock_key: &LockKey, id: ClaimId, inbox: InboxName) -> Cmd {
    about(script, lock_key, (&id.hex()[..], &inbox[..]))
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
    /// The script's code for a revocation or an eviction. `None` for an ordinary release.
    manner_code: Option<&'static str>,
}

impl Leave {
    pub(crate) fn new(lock_key: LockKey, id: ClaimId, manner: Manner, next: Option<ClaimId>) -> Self {
        let mut arg = [0; 47];
        arg[..32].copy_from_slice(&id.hex());
        arg[32..].copy_from_slice(&lock_key.counter());
        let manner_code = match manner {
            Manner::Release => None,
            Manner::Revoke => Some("d"),
            Manner::Evict => Some("e"),
        };
        Self { lock_key, id, arg, next, manner_code }
    }

    /// Builds the request for one or several leaves. The caller must pass the script that takes that many.
    pub(crate) fn cmd(script: &Script, batch: &[Self]) -> Cmd {
        let mut cmd = call(script, batch.iter().map(|leave| &leave.lock_key));
        let sends_manner = batch.iter().any(|leave| leave.manner_code.is_some());
        for leave in batch {
            match leave.next {
                None => cmd.arg(&leave.arg[..]),
                Some(next) => cmd.arg([&leave.arg[..], &next.hex()].concat()),
            };
            if sends_manner {
                cmd.arg(leave.manner_code.unwrap_or("r"));
            }
        }
        cmd
    }
}

/// Builds the request that reads a queue. The reply is nil if the queue is larger than `bytes_max`.
pub(crate) fn view(script: &Script, lock_key: &LockKey, bytes_max: Option<usize>) -> Cmd {
    let mut cmd = call(script, std::iter::once(lock_key));
    cmd.arg(&lock_key.tag[..]).arg(bytes_max);
    cmd
}

/// Parses a message on the inbox channel, which names a claim that has been granted the lock, and its token.
pub(crate) fn parse_grant(payload: &[u8]) -> Option<(ClaimId, Token)> {
    let (id, token) = payload.split_at_checked(32)?;
    let token = std::str::from_utf8(token).ok()?.parse().ok().and_then(Token::new)?;
    Some((parse_id(id)?, token))
}

/// A claim's standing, whether another library's lock is ahead of it, and its position for local handoff.
pub(crate) struct StandingReply {
    pub(crate) standing: Standing,
    pub(crate) foreign: bool,
    pub(crate) behind: Option<QueuePosition>,
}

/// Parses the reply to a `join` or `refresh`. It is the token if the claim is held, 0 if the claim is gone, and -1 if a
/// try found the lock busy. Otherwise it is an array whose first element means queued (0), capacity mismatch (1) or
/// queue full (2).
pub(crate) fn standing(operation: &'static str, value: &Value, ttl: Duration) -> Result<StandingReply> {
    let reply = |standing| Ok(StandingReply { standing, foreign: false, behind: None });
    let invalid = || unexpected(operation, value);
    match value {
        Value::Int(0) => reply(Standing::Gone),
        Value::Int(-1) => reply(Standing::Refused(Refusal::Busy)),
        Value::Int(token) => {
            let token = u64::try_from(*token).ok().and_then(Token::new).ok_or_else(invalid)?;
            reply(Standing::Held { token, ttl })
        }
        Value::Array(parts) => {
            let small = |n: i64| u32::try_from(n).map_err(|_| invalid());
            match parts[..] {
                [
                    Value::Int(0),
                    Value::Int(ahead),
                    Value::Int(micros),
                    Value::Int(foreign),
                    ref position @ ..,
                ] => Ok(StandingReply {
                    standing: Standing::Queued {
                        ahead: small(ahead)?,
                        ttl: ttl.min(WAITING_TTL_MAX),
                        look_again: Duration::from_micros(u64::try_from(micros).unwrap_or(0)),
                    },
                    foreign: foreign == 1,
                    behind: parse_position(position, ahead == 1),
                }),
                [Value::Int(1), Value::Int(capacity)] => {
                    reply(Standing::Refused(Refusal::Capacity { current: small(capacity)? }))
                }
                [Value::Int(2), Value::Int(max)] => {
                    reply(Standing::Refused(Refusal::QueueFull { max: small(max)? }))
                }
                _ => Err(invalid()),
            }
        }
        _ => Err(invalid()),
    }
}

/// Parses a waiter's position: its predecessor, and the token that the waiter will get.
fn parse_position(position: &[Value], first: bool) -> Option<QueuePosition> {
    let [Value::BulkString(before), Value::Int(token)] = position else { return None };
    Some(QueuePosition { before: parse_id(before)?, first, token: Token::new(u64::try_from(*token).ok()?)? })
}

/// The error for a reply that none of our scripts should give.
pub(crate) fn unexpected(operation: &'static str, value: &Value) -> Error {
    Error::new(ErrorKind::Unexpected, operation, format!("unexpected reply from the server: {value:?}"))
        .with_outcome(Outcome::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttls_are_rounded_up_to_milliseconds_plus_one() {
        assert_eq!(millis(Duration::from_nanos(1)), 2);
        assert_eq!(millis(Duration::from_millis(5)), 6);
    }
}
