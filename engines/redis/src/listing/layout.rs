//! Detects that a cluster has moved keys during a read. `SCAN` finds every key only of one node, so a listing misses a key that
//! moves from a master that it has yet to scan to one that it has scanned.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use leasehold_core::{ListingHandle, Result};
use redis::{Value, cmd};

use super::incomplete;
use crate::connection::session::{Session, Transport};
use crate::error;
use crate::schema::slots::SLOTS;
use crate::state::{Inner, READS_MAX};
use crate::wire::info::Facts;
use crate::wire::unexpected;

/// The address of a master in a cluster, or `None` for the session's one server.
type Node = Option<(String, u16)>;
/// The id of the master of each range of slots.
type Owners = BTreeMap<(i64, i64), Option<Value>>;

/// Where the keys are. Two readings differ if a key may have moved between them.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Layout {
    pub(super) masters: BTreeSet<Node>,
    /// Whether a slot is being migrated, or the nodes disagree about its owner.
    pub(super) is_moving: bool,
    owners: Owners,
    migrations: Vec<String>,
    /// A request that was sent again may have reached a restarted node, where its cursor is meaningless.
    resends: u64,
}

/// Calls `read` until no key has moved during a call, and returns the results of all calls. If the keys keep moving, this reports
/// the listing as incomplete.
pub(super) async fn between_moves<T, F: Future<Output = Result<T>>>(
    inner: &Inner,
    session: &Session,
    handle: &ListingHandle,
    read: impl Fn(Layout) -> F,
) -> Result<Vec<T>> {
    let (mut before, mut results) = (layout(inner, session).await?, Vec::new());
    for nth in 1..=READS_MAX {
        let result = read(before.clone()).await;
        let after = layout(inner, session).await?;
        match result {
            // For example, a master has become a replica after it gave up its last slot.
            Err(error) if error.is_transient() && after != before && nth < READS_MAX => {}
            result => results.push(result?),
        }
        if after == before && !after.is_moving {
            return Ok(results);
        }
        before = after;
    }
    inner.note_moving_keys(handle);
    Ok(results)
}

/// Asks every master, because the other nodes learn of a move late.
pub(super) async fn layout(inner: &Inner, session: &Session) -> Result<Layout> {
    if matches!(session.transport, Transport::Single(_)) {
        return Ok(Layout { masters: [None].into(), ..Layout::default() });
    }
    let (masters, owners) = slots(inner, session, &None).await?;
    let covered: usize = owners.keys().map(|&(from, to)| (from..=to).take(SLOTS).count()).sum();
    if covered < SLOTS {
        let why = format!(
            "only {covered} of the {SLOTS} slots have a master with a known address, so locks may be missing; see `CLUSTER NODES`"
        );
        return Err(incomplete(inner, why));
    }
    let views = try_join_all(masters.iter().map(|node| slots(inner, session, node))).await?;
    let migrations = try_join_all(masters.iter().map(|node| migrations(inner, session, node))).await?;
    let is_moving = views.iter().any(|(_, view)| *view != owners) || migrations.concat().contains("->-");
    Ok(Layout { masters, is_moving, owners, migrations, resends: session.possible_resends() })
}

/// The masters and their slots, as this node knows them, or else any master.
async fn slots(inner: &Inner, session: &Session, node: &Node) -> Result<(BTreeSet<Node>, Owners)> {
    let request = cmd("CLUSTER").arg("SLOTS").clone();
    let answer = match node {
        Some(node) => session.send_to(&request, Some(node)).await,
        None => session.send_to_any_master(&request).await,
    };
    let answer = answer.map_err(|error| error::failed(inner.config(), "inspect", error))?;
    let Value::Array(ranges) = &answer else { return Err(unexpected("inspect", &answer)) };
    let (mut masters, mut owners) = (BTreeSet::new(), Owners::new());
    let mut on_seed_host = BTreeMap::new();
    for range in ranges {
        if let Value::Array(range) = range
            && let [Value::Int(from), Value::Int(to), Value::Array(master), ..] = &range[..]
            && let [host, Value::Int(port), ..] = &master[..]
        {
            let (id, host) = (master.get(2), redis::from_redis_value_ref::<String>(host).unwrap_or_default());
            // As for redis-rs, these mean the host that was asked. Masters that share a port there cannot be told apart.
            let host = match host.as_str() {
                "" | "0.0.0.0" | "::" if *on_seed_host.entry(port).or_insert(id) != id => continue,
                "" | "0.0.0.0" | "::" => session.seed_host().to_owned(),
                "?" => continue,
                _ => host,
            };
            masters.insert(Some((host, u16::try_from(*port).unwrap_or(0))));
            owners.insert((*from, *to), id.cloned());
        }
    }
    Ok((masters, owners))
}

/// A master's epoch and slots, where `->-` follows one that it is migrating. If the user may not read those, this returns
/// the master's statistics of `MIGRATE`, or else nothing.
async fn migrations(inner: &Inner, session: &Session, node: &Node) -> Result<String> {
    match session.send_to(cmd("CLUSTER").arg("NODES"), node.as_ref()).await {
        Err(cause) if cause.code().is_none() => Err(error::failed(inner.config(), "inspect", cause)),
        Err(_) => {
            let statistics =
                Facts::from(session.send_to(cmd("INFO").arg("commandstats"), node.as_ref()).await);
            Ok(statistics.map(|facts| facts.get("cmdstat_migrate").to_owned()).unwrap_or_default())
        }
        Ok(nodes) => {
            let nodes: String = redis::from_redis_value(nodes).unwrap_or_default();
            let own = nodes.lines().find(|line| line.contains("myself"));
            // The first six fields are the id, the address, the flags, the master and two times of heartbeats.
            Ok(own.and_then(|line| line.splitn(7, ' ').nth(6)).unwrap_or_default().to_owned())
        }
    }
}
