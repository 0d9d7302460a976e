//! Asks those who can replace a master, the Sentinels or the cluster's other masters, about it and its replicas.
//!
//! A master cannot tell a failed replica from its own isolation, and a promoted replica disconnects from it. So a replica that
//! the monitors list counts even while it is not connected, and only they can allow going on without it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use leasehold_core::Moment;
use redis::{RedisResult, cmd};

use crate::config::{Address, Target};
use crate::connection::dial::{Connection, Endpoint, Location};
use crate::connection::sentinel::ASK_EVERY;
use crate::connection::session::Session;
use crate::connection::shared::Shared;
use crate::wire::info::Replica;
use crate::wire::nodes::Node;
use crate::wire::sentinel::{Master, Report, Reports};

/// The monitors have *just* heard from a master if that was less than this long ago.
const HEARD_WITHIN: Duration = Duration::from_secs(5);
/// How long a cluster's list of nodes is used while all replicas acknowledge.
const NODES_KEPT: Duration = Duration::from_secs(2);

/// What the monitors say about their master.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Vouch {
    /// Whether they have heard from it since its replicas began to fail. It is then the replicas that are cut off.
    pub(super) is_heard: bool,
    /// The time within which they cannot consider it down.
    pub(super) safe_for: Duration,
}

impl Vouch {
    pub(super) const FULL: Self = Self { is_heard: true, safe_for: Duration::MAX };
    const NONE: Self = Self { is_heard: false, safe_for: Duration::ZERO };

    /// What at least `needed` monitors vouch for. Each is given by the master's silence there, and the silence that it tolerates.
    fn of(monitors: &[(Duration, Duration)], needed: usize, within: Duration) -> Self {
        let Some(last) = needed.checked_sub(1) else { return Self::FULL };
        let mut margins: Vec<_> =
            monitors.iter().map(|(silence, limit)| limit.saturating_sub(*silence)).collect();
        margins.sort_unstable_by_key(|margin| Reverse(*margin));
        let is_heard = monitors.iter().filter(|(silence, _)| *silence < within).count() >= needed;
        Self { is_heard, safe_for: margins.get(last).copied().unwrap_or_default() }
    }
}

/// The monitors of one master.
pub(super) enum Monitors {
    /// A plain URL names none.
    Unknown,
    Sentinels {
        master: Master,
        /// How many the URL has.
        in_url: usize,
        /// When they were last asked.
        asked: Moment,
    },
    Cluster {
        /// The nodes as the master knows them. It is empty if the user may not read them.
        nodes: Vec<Node>,
        /// When they must be read again.
        expires: Moment,
        others: BTreeMap<Address, Connection>,
    },
}

impl Monitors {
    pub(super) fn of(shared: &Shared, session: &Session) -> Self {
        match (&shared.config.target, &session.master) {
            (Target::Sentinel { sentinels, .. }, Some(master)) => {
                Self::Sentinels { master: master.clone(), in_url: sentinels.len(), asked: Moment::NEVER }
            }
            (Target::Cluster(_), _) => {
                Self::Cluster { nodes: Vec::new(), expires: Moment::BOOT, others: BTreeMap::new() }
            }
            _ => Self::Unknown,
        }
    }

    /// In a cluster, a slot in which the master can write. It is the same for all clients.
    pub(super) async fn slot(&mut self, master: &mut Connection, now: Moment) -> RedisResult<Option<usize>> {
        let Self::Cluster { nodes, expires, .. } = self else { return Ok(None) };
        if now >= *expires {
            (*nodes, *expires) = (read_nodes(master).await?, now + NODES_KEPT);
        }
        Ok(myself(nodes).and_then(Node::settled_slot))
    }

    /// Makes the next round read a cluster's nodes again.
    pub(super) fn doubt(&mut self) {
        if let Self::Cluster { expires, .. } = self {
            *expires = Moment::BOOT;
        }
    }

    /// How many replicas they have recently listed.
    pub(super) fn count(&self, shared: &Shared) -> usize {
        match self {
            Self::Unknown => 0,
            Self::Sentinels { master, .. } => {
                naming(&shared.reports.borrow(), master).map(|report| report.replicas).max().unwrap_or(0)
            }
            Self::Cluster { nodes, .. } => replicas(nodes).count(),
        }
    }

    /// Asks for the replicas that they list now, and returns as many as exceed the `connected` ones. The addresses alone
    /// cannot decide that, because a replica may announce another one to its master.
    pub(super) async fn absent(
        &mut self,
        shared: &Shared,
        connection: &mut Connection,
        connected: &[Replica],
    ) -> RedisResult<Vec<Replica>> {
        let now = shared.env.now();
        let mut listed: Vec<(String, Duration)> = match self {
            Self::Unknown => Vec::new(),
            Self::Sentinels { master, asked, .. } => {
                ask_sentinels(shared, now).await;
                *asked = now;
                let reports = shared.reports.borrow();
                let longest = naming(&reports, master).max_by_key(|report| (report.replicas, report.asked));
                let unnamed = |nth| (format!("number {nth} of the Sentinels' list"), Duration::ZERO);
                let list =
                    |it: &Report| it.listed.clone().unwrap_or((1..=it.replicas).map(unnamed).collect());
                longest.map(list).unwrap_or_default()
            }
            Self::Cluster { nodes, expires, .. } => {
                (*nodes, *expires) = (read_nodes(connection).await?, now + NODES_KEPT);
                replicas(nodes).map(|node| (node.address.to_string(), node.silence)).collect()
            }
        };
        let count = listed.len().saturating_sub(connected.len());
        listed.retain(|(address, _)| connected.iter().all(|replica| replica.name != *address));
        listed.sort_by_key(|(_, silence)| Reverse(*silence));
        Ok(listed
            .into_iter()
            .take(count)
            .map(|(address, silence)| Replica::absent(&address, silence))
            .collect())
    }

    /// What half of them vouch for, unless one that answers knows of a failover. The others are too few to authorize one.
    /// [`absent`](Self::absent) must have been called in this round.
    pub(super) async fn vouch(&mut self, shared: &Shared, failing_for: Duration) -> Vouch {
        let within = failing_for.min(HEARD_WITHIN);
        match self {
            Self::Unknown => Vouch::FULL,
            Self::Sentinels { master, in_url, asked } => {
                sentinels_vouch(&shared.reports.borrow(), master, *in_url, *asked, within)
            }
            Self::Cluster { nodes, others, .. } => match myself(nodes) {
                Some(master) => masters_vouch(shared, master, nodes, others, within).await,
                None => Vouch::FULL,
            },
        }
    }
}

fn naming<'a>(reports: &'a Reports, master: &Master) -> impl Iterator<Item = &'a Report> {
    reports.values().filter(|report| report.master.address == master.address)
}

/// Makes each Sentinel report again, and waits briefly for all that were answering, because only one may know of a failover.
async fn ask_sentinels(shared: &Shared, now: Moment) {
    let mut reports = shared.reports.subscribe();
    shared.inquiry.send_replace(());
    let is_awaited = |report: &Report| {
        report.is_connected && report.asked < now && now.since(report.asked) < ASK_EVERY * 3 / 2
    };
    let answered = async { reports.wait_for(|reports| !reports.values().any(is_awaited)).await.is_ok() };
    shared.env.clock.in_time(now + shared.config.timeout / 4, answered).await;
}

fn sentinels_vouch(
    reports: &Reports,
    master: &Master,
    in_url: usize,
    asked: Moment,
    within: Duration,
) -> Vouch {
    let fresh = || reports.values().filter(|report| report.asked >= asked);
    let objects = |report: &Report| match report.master.address == master.address {
        true => report.is_failing_over,
        false => report.master.epoch >= master.epoch,
    };
    let naming: Vec<&Report> = fresh().filter(|report| report.master.address == master.address).collect();
    let Some(total) = fresh().map(|report| report.sentinels).max().filter(|_| !fresh().any(objects)) else {
        return Vouch::NONE;
    };
    // A Sentinel stands for those that are not in the URL and that it is in contact with.
    let in_contact = naming.iter().map(|report| report.usable.unwrap_or(total)).max().unwrap_or(0);
    let unlisted = in_contact.saturating_sub(naming.len()).min(total.saturating_sub(in_url));
    let monitors: Vec<_> = naming.iter().map(|report| (report.silence, report.down_after)).collect();
    Vouch::of(&monitors, total.div_ceil(2).saturating_sub(unlisted).max(1), within)
}

fn myself(nodes: &[Node]) -> Option<&Node> {
    nodes.iter().find(|node| node.is("myself"))
}

fn replicas(nodes: &[Node]) -> impl Iterator<Item = &Node> {
    let master = myself(nodes).map(|master| &master.id);
    nodes.iter().filter(move |node| Some(&node.master) == master)
}

async fn read_nodes(connection: &mut Connection) -> RedisResult<Vec<Node>> {
    let replies = connection.send_all([cmd("TIME"), cmd("CLUSTER").arg("NODES").take()]).await?;
    match redis::Value::Array(replies).extract_error() {
        Err(error) if crate::error::is_withheld(&error) => Ok(Vec::new()),
        replies => {
            let ((seconds, micros), nodes): ((u64, u64), String) = redis::from_redis_value(replies?)?;
            Ok(Node::all(&nodes, Duration::from_secs(seconds) + Duration::from_micros(micros)))
        }
    }
}

/// After how much silence a node considers another one down. It is zero if the user may not read that.
async fn node_timeout(connection: &mut Connection) -> Duration {
    let setting = cmd("CONFIG").arg("GET").arg("cluster-node-timeout").query_async(connection).await;
    let setting: BTreeMap<String, u64> = setting.unwrap_or_default();
    Duration::from_millis(setting.into_values().next().unwrap_or(0))
}

/// Asks the cluster's other masters until enough have answered. `connections` keeps the connections to them.
async fn masters_vouch(
    Shared { config, env, .. }: &Shared,
    master: &Node,
    nodes: &[Node],
    connections: &mut BTreeMap<Address, Connection>,
    within: Duration,
) -> Vouch {
    let ask = |node: &Node| {
        let (address, open) = (node.address.clone(), connections.get(&node.address).cloned());
        async move {
            let endpoint = Endpoint { config, env, location: Location::Tcp(address.clone(), None) };
            let view = async {
                let mut connection = if let Some(open) = open { open } else { endpoint.open(None).await? };
                let (view, limit) =
                    join(read_nodes(&mut connection.clone()), node_timeout(&mut connection)).await;
                RedisResult::Ok((view?, limit, connection))
            };
            (address, view.await)
        }
    };
    let voters = || nodes.iter().filter(|node| node.votes());
    let mut views: FuturesUnordered<_> = voters().filter(|node| node.id != master.id).map(ask).collect();
    let needed = voters().count().div_ceil(2).saturating_sub(master.votes().into());
    let (mut monitors, until) = (Vec::new(), env.now() + config.timeout / 4);
    while !Vouch::of(&monitors, needed, within).is_heard {
        let Some(Some((address, view))) = env.clock.in_time(until, views.next()).await else {
            // A connection that a firewall has dropped would never answer.
            if !views.is_empty() {
                connections.clear();
            }
            break;
        };
        let Ok((view, limit, connection)) = view else {
            connections.remove(&address);
            continue;
        };
        connections.insert(address, connection);
        let Some(seen) = view.iter().find(|node| node.id == master.id) else { continue };
        if seen.is("fail") || master.votes() && !seen.votes() {
            return Vouch::NONE;
        }
        monitors.extend((!seen.is("fail?")).then_some((seen.silence, limit)));
    }
    Vouch::of(&monitors, needed, within)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What three Sentinels, of which `in_url` are in the URL, vouch for about the master at port 1 in epoch 5: whether they have
    /// heard from it, and for how many seconds it is safe. A report has the port and the epoch of the master that it names, that
    /// master's silence in seconds, and the number of usable Sentinels.
    fn vouch(in_url: usize, reports: &[(u16, u64, u64, usize)], is_failing_over: bool) -> (bool, u64) {
        let address = |port| Address { host: "h".to_owned(), port };
        let master = |port, epoch| Master { generation: 0, epoch, address: address(port) };
        let report = |(&(port, epoch, silence, usable), nth)| {
            let (silence, usable) = (Duration::from_secs(silence), Some(usable));
            let is_failing_over = is_failing_over && nth == 100;
            (
                address(nth),
                Report { silence, usable, is_failing_over, ..Report::example(master(port, epoch)) },
            )
        };
        let reports = reports.iter().zip(100..).map(report).collect();
        let vouch = sentinels_vouch(&reports, &master(1, 5), in_url, Moment::BOOT, Duration::from_secs(2));
        (vouch.is_heard, vouch.safe_for.as_secs())
    }

    #[test]
    fn half_of_the_sentinels_must_have_heard_from_the_master_and_none_may_object() {
        let (fresh, stale) = ((1, 5, 1, 3), (1, 5, 3, 3));
        assert_eq!(vouch(3, &[fresh, fresh], false), (true, 4));
        assert_eq!(vouch(3, &[fresh, fresh, fresh], true), (false, 0));
        assert_eq!(vouch(3, &[fresh], false), (false, 0));
        assert_eq!(vouch(3, &[fresh, stale, stale], false), (false, 2));
        assert_eq!(vouch(3, &[fresh, fresh, (2, 6, 0, 3)], false), (false, 0));
        assert!(vouch(3, &[fresh, fresh, (2, 4, 0, 1)], false).0, "the third has missed an earlier failover");
        assert!(vouch(1, &[fresh], false).0);
        assert!(!vouch(1, &[(1, 5, 1, 1)], false).0);
    }
}
