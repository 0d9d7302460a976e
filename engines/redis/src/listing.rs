//! `inspect`: reads the holders and waiters of locks, including those of other programs.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use leasehold_core::claim::{ClaimId, Meta};
use leasehold_core::engine::{ClaimView, Page, Query, QueueView};
use leasehold_core::{Error, ErrorKind, Name, Result, Token};
use redis::cluster_routing::{RoutingInfo, SingleNodeRoutingInfo};
use redis::{Value, cmd};

use crate::connection::session::{Session, Wire};
use crate::connection::{reconnect, setup};
use crate::engine::Inner;
use crate::schema::slots::SLOTS;
use crate::wire::{self, LockKey, odd};

/// How many keys the server looks at for one answer to `SCAN`.
const SCAN_COUNT: u32 = 1000;
/// How many queues are asked for at a time.
pub(crate) const AT_ONCE: u16 = 100;
/// A page ends with the queue that brings it to this many claims, which bounds its memory.
const PAGE_CLAIMS: usize = 4096;
/// A queue with more bytes is read alone. The server closes a subscribed connection, and with it all requests in flight, when
/// its unsent replies exceed 32 MB.
const SMALL_QUEUE: usize = 64 * 1024;
/// The size of an entry before what the claim says about itself, and that of a claim that is alone.
const ENTRY: usize = 51;
const ALONE: usize = 107;
/// What follows the id if the plain key holds a claim that is alone: the key of the slot's counter begins so.
const MARK: &[u8] = b"leasehold:{";
const MARK_AT: usize = 32;
/// What stands at the plain key while readers or permits hold.
const SHARED: &[u8] = b"leasehold:shared";
/// A joined time below this is a span: how long before its key expires the claim joined, in microseconds.
const SPAN_MAX: u64 = 100_000_000_000_000;

/// A page of queues.
pub(crate) async fn inspect(inner: &Inner, query: &Query) -> Result<Page> {
    let session = inner.connection.confirmed_session().await?;
    if let Some(name) = query.first() {
        // No need to look through the whole database.
        let queue = look(inner, &session, &name, true).await?;
        return Ok(Page { queues: queue.into_iter().collect(), next: Some(name) });
    }
    let (names, session) = (names(inner, &session, query).await?, &session);
    let looks = stream::iter(names).map(|name| async move { look(inner, session, &name, false).await });
    let mut queues = looks.buffered(AT_ONCE.into());
    let (mut page, mut claims) = (Page::default(), 0);
    while let Some(queue) = queues.next().await {
        let Some(queue) = queue? else { continue };
        let is_beyond = page.queues.len() == query.limit;
        if !is_beyond {
            claims += queue.claims.len();
            page.queues.push(queue);
        }
        if is_beyond || claims >= PAGE_CLAIMS {
            page.next = page.queues.last().map(|q| q.name.clone());
            break;
        }
    }
    Ok(page)
}

/// The names of all queues that are asked for.
async fn names(inner: &Inner, session: &Session, query: &Query) -> Result<BTreeSet<Name>> {
    let prefix = &inner.config().prefix;
    let alone = [&escaped(&[prefix, query.prefix.as_str()].concat())[..], b"*"].concat();
    let queues = [b"leasehold:{???}:", &alone[..]].concat();
    let mut names = BTreeSet::new();
    for node in nodes(inner, session).await? {
        // Strings first: a hold moves from its string to a hash when a waiter arrives, and never back.
        for (pattern, kind, before) in
            [(&alone, "string", prefix.len()), (&queues, "hash", b"leasehold:{xyz}:".len() + prefix.len())]
        {
            let mut cursor = b"0".to_vec();
            loop {
                let (next, keys) = scan(inner, session, node.as_ref(), &cursor, pattern, kind).await?;
                let keys = if kind == "string" { those_alone(inner, session, keys).await? } else { keys };
                for key in keys {
                    if let Some(name) = key.get(before..)
                        && let Ok(name) = std::str::from_utf8(name)
                        && let Ok(name) = Name::new(name)
                        && query.after.as_ref().is_none_or(|after| name > *after)
                    {
                        names.insert(name);
                    }
                }
                if next == b"0" {
                    break;
                }
                cursor = next;
            }
        }
        check_master(inner, session, node.as_ref()).await?;
    }
    Ok(names)
}

/// A replica answers `SCAN` too, but may lack any lock.
async fn check_master(inner: &Inner, session: &Session, node: Option<&(String, u16)>) -> Result<()> {
    let hello = send(session, &setup::hello(), node).await;
    if setup::is_replica(&hello.map_err(|error| reconnect::failed(inner.config(), "inspect", error))?) {
        session.broken.notify_one();
        return Err(incomplete(inner, "the server has become a replica and may not have all locks; retry"));
    }
    Ok(())
}

fn incomplete(inner: &Inner, why: impl Into<String>) -> Error {
    Error::new(ErrorKind::Unavailable, "inspect", why).with("server", &inner.config().target)
}

/// Some of a node's keys, and where to go on.
async fn scan(
    inner: &Inner,
    session: &Session,
    node: Option<&(String, u16)>,
    cursor: &[u8],
    pattern: &[u8],
    kind: &str,
) -> Result<(Vec<u8>, Vec<Vec<u8>>)> {
    let mut scan = cmd("SCAN");
    scan.arg(cursor).arg("MATCH").arg(pattern).arg("COUNT").arg(SCAN_COUNT).arg("TYPE").arg(kind);
    let failed = |error| reconnect::failed(inner.config(), "inspect", error);
    let answer = send(session, &scan, node).await.map_err(failed)?;
    redis::from_redis_value(answer).map_err(|error| failed(error.into()))
}

/// Those of the keys whose strings are claims that are alone.
async fn those_alone(inner: &Inner, session: &Session, keys: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>> {
    let alone = try_join_all(keys.iter().map(|key| is_alone(session, key))).await;
    let alone = alone.map_err(|error| reconnect::failed(inner.config(), "inspect", error))?;
    Ok(keys.into_iter().zip(alone).filter_map(|(key, alone)| alone.then_some(key)).collect())
}

/// Whether what stands at a key is a claim that is alone. Reads no more of it than it must: it may be anybody's.
pub(crate) async fn is_alone(session: &Session, key: &[u8]) -> redis::RedisResult<bool> {
    let mut part = cmd("GETRANGE");
    part.arg(key).arg(MARK_AT).arg(MARK_AT + MARK.len() - 1);
    match session.send(&part).await {
        Ok(part) => Ok(redis::from_redis_value::<Vec<u8>>(part)? == MARK),
        // It has become something else meanwhile.
        Err(error) if crate::error::says(&error, "WRONGTYPE") => Ok(false),
        Err(error) => Err(error),
    }
}

/// In a cluster, its masters; otherwise only the one server.
async fn nodes(inner: &Inner, session: &Session) -> Result<Vec<Option<(String, u16)>>> {
    if matches!(session.wire, Wire::One(_)) {
        return Ok(vec![None]);
    }
    let answer = session
        .send(cmd("CLUSTER").arg("SLOTS"))
        .await
        .map_err(|e| reconnect::failed(inner.config(), "inspect", e))?;
    let Value::Array(ranges) = &answer else { return Err(odd("inspect", &answer)) };
    let (mut nodes, mut covered) = (BTreeSet::new(), 0_usize);
    for range in ranges {
        if let Value::Array(range) = range
            && let [Value::Int(from), Value::Int(to), Value::Array(master), ..] = &range[..]
            && let [Value::BulkString(host), Value::Int(port), ..] = &master[..]
        {
            nodes.insert((String::from_utf8_lossy(host).into_owned(), u16::try_from(*port).unwrap_or(0)));
            covered += (*from..=*to).take(SLOTS).count();
        }
    }
    if covered < SLOTS {
        let why = format!(
            "only {covered} of the {SLOTS} slots have a master with a known address, so locks may be missing; see `CLUSTER NODES`"
        );
        return Err(incomplete(inner, why));
    }
    Ok(nodes.into_iter().map(Some).collect())
}

/// Sends a command to this node of a cluster, or else to the server.
pub(crate) async fn send(
    session: &Session,
    cmd: &redis::Cmd,
    node: Option<&(String, u16)>,
) -> redis::RedisResult<Value> {
    match (&session.wire, node) {
        (Wire::Cluster(connection), Some((host, port))) => {
            let (host, port) = (host.clone(), *port);
            let route = SingleNodeRoutingInfo::ByAddress { host, port };
            let answer = connection.clone().route_command(cmd.clone(), RoutingInfo::SingleNode(route)).await;
            answer.and_then(Value::extract_error).inspect_err(|error| session.note_error(error))
        }
        _ => session.send(cmd).await,
    }
}

/// A text as a glob that matches only it.
fn escaped(text: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    for byte in text.bytes() {
        if matches!(byte, b'*' | b'?' | b'[' | b']' | b'\\' | b'^') {
            out.push(b'\\');
        }
        out.push(byte);
    }
    out
}

/// Reads one queue. Another library's lock appears at its head; without waiters, only if the query names it
/// exactly.
async fn look(inner: &Inner, session: &Session, name: &Name, exact: bool) -> Result<Option<QueueView>> {
    let lock_key = inner.lock_key(name.as_str());
    let script = &inner.scripts.view;
    let read = async |permits: u16, bytes_max| {
        let _permits = inner.inspections.acquire_many(permits.into()).await;
        inner.run("inspect", session, script, &wire::view(script, &lock_key, bytes_max), &lock_key).await
    };
    let answer = match read(1, Some(SMALL_QUEUE)).await? {
        Value::Nil => read(AT_ONCE, None).await?,
        answer => answer,
    };
    let seen = Seen::from(&answer).ok_or_else(|| odd("inspect", &answer))?;
    let queue = if seen.is_alone() { seen.one() } else { seen.all() };
    let (capacity, mut claims) = queue.ok_or_else(|| odd("inspect", &answer))?;
    if let Some(other) = seen.foreign(&lock_key, capacity) {
        // Any leasehold holder has lost the lock.
        claims.retain(|claim| claim.token.is_none());
        if exact || !claims.is_empty() {
            claims.insert(0, other);
        }
    }
    if claims.is_empty() {
        return Ok(None);
    }
    Ok(Some(QueueView { name: name.clone(), capacity, claims }))
}

/// What the script tells.
struct Seen {
    now: u64,
    plain: Option<Vec<u8>>,
    left: i64,
    hash: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Seen {
    fn from(value: &Value) -> Option<Self> {
        let Value::Array(parts) = value else { return None };
        let [seconds, micros, plain, Value::Int(left), hash] = &parts[..] else { return None };
        let bytes = |value: &Value| if let Value::BulkString(b) = value { Some(b.clone()) } else { None };
        let number = |value: &Value| std::str::from_utf8(&bytes(value)?).ok()?.parse::<u64>().ok();
        let hash = match hash {
            Value::Array(fields) => fields
                .chunks_exact(2)
                .map(|pair| Some((bytes(&pair[0])?, bytes(&pair[1])?)))
                .collect::<Option<_>>()?,
            _ => Vec::new(),
        };
        Some(Self {
            now: number(seconds)? * 1_000_000 + number(micros)?,
            plain: bytes(plain),
            left: *left,
            hash,
        })
    }

    fn is_alone(&self) -> bool {
        self.plain.as_ref().and_then(|value| value.get(MARK_AT..)).is_some_and(|rest| rest.starts_with(MARK))
    }

    /// The claim that is alone: id, counter, capacity, weight, at-least, joined, inbox, meta, token.
    fn one(&self) -> Option<(u32, Vec<ClaimView>)> {
        let alone = self.plain.as_deref()?;
        let (meta, token) = alone.get(ALONE..)?.split_last_chunk::<16>()?;
        let number = |from, to| wire::number_from(alone.get(from..to)?);
        let left = u64::try_from(self.left).unwrap_or(0) * 1000;
        let joined = number(83, 99)?;
        let joined = if joined < SPAN_MAX { (self.now + left).saturating_sub(joined) } else { joined };
        let view = ClaimView {
            id: wire::id_from(alone.get(..MARK_AT)?)?,
            weight: number(57, 67)?.try_into().ok()?,
            token: Token::new(wire::number_from(token)?),
            age: self.since(joined),
            ttl_left: Duration::from_micros(left),
            revoked: false,
            meta: wire::meta_from(meta)?,
        };
        Some((number(47, 57)?.try_into().ok()?, vec![view]))
    }

    /// All entries of the hash that are alive, by number.
    fn all(&self) -> Option<(u32, Vec<ClaimView>)> {
        let Some((_, head)) = self.hash.iter().find(|(field, _)| field == b"^") else {
            return Some((1, Vec::new()));
        };
        let mut claims = Vec::new();
        for (field, entry) in self.hash.iter().filter(|(field, _)| field.len() == 32) {
            let deadline = u64_at(entry, 4)?;
            if deadline <= self.now {
                continue;
            }
            let number = u64::from_be_bytes([&[0, 0], entry.get(45..ENTRY)?].concat().try_into().ok()?);
            let view = ClaimView {
                id: wire::id_from(field)?,
                weight: u32_at(entry, 0)?,
                token: Token::new(u64_at(entry, 12)?),
                age: self.since(u64_at(entry, 28)?),
                ttl_left: Duration::from_micros(deadline - self.now),
                revoked: entry.get(44) == Some(&1),
                meta: wire::meta_from(entry.get(ENTRY..)?)?,
            };
            claims.push((number, view));
        }
        claims.sort_unstable_by_key(|(number, _)| *number);
        Some((u32_at(head, 1)?, claims.into_iter().map(|(_, view)| view).collect()))
    }

    /// A lock that is not ours, as a claim to everything.
    fn foreign(&self, lock_key: &LockKey, capacity: u32) -> Option<ClaimView> {
        let value = self.plain.as_deref().filter(|_| !self.is_alone())?;
        // Of our holders, also one that has died since anybody asked for something.
        if self.hash.iter().any(|(field, _)| value == field || value == SHARED) {
            return None;
        }
        let left = Duration::from_millis(u64::try_from(self.left).unwrap_or(0));
        Some(ClaimView {
            id: ClaimId(0),
            weight: capacity,
            token: None,
            age: Duration::ZERO,
            ttl_left: left,
            revoked: false,
            meta: Meta {
                owner: format!("another client (`{}` is `{}`)", lock_key.key, value.escape_ascii()).into(),
                payload: None,
            },
        })
    }

    fn since(&self, joined: u64) -> Duration {
        Duration::from_micros(self.now.saturating_sub(joined))
    }
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_be_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}
