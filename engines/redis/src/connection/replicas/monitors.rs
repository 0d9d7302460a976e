//! Asks those who can replace a master, the Sentinels or the cluster's other masters, about it and its replicas.
//!
//! A master cannot tell a failed replica from its own isolation, and a promoted replica disconnects from it. So a replica that
//! the monitors list counts even while it is not connected, and only they can allow going on without it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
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

/// The monitors of one master.
pub(super) enum Monitors {
    /// A plain URL names none.
    Unknown,
    Sentinels {
        master: Master,
        /// How many the URL has.
        in_url: usize,
        /// When they were last asked, unless an answer is missing.
        asked: Option<Moment>,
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
                Self::Sentinels { master: master.clone(), in_url: sentinels.len(), asked: None }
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
                *asked = ask_sentinels(shared, now).await.then_some(now);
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
        listed.sort_by_key(|(_, silence)| std::cmp::Reverse(*silence));
        Ok(listed
            .into_iter()
            .take(count)
            .map(|(address, silence)| Replica::absent(&address, silence))
            .collect())
    }

    /// Whether half of them have heard from the master since its replicas began to fail, and none that answers knows of a
    /// failover. The others are too few to authorize one. [`absent`](Self::absent) must have been called in this round.
    pub(super) async fn vouch(&mut self, shared: &Shared, failing_for: Duration) -> bool {
        let within = failing_for.min(HEARD_WITHIN);
        match self {
            Self::Unknown => true,
            Self::Sentinels { master, in_url, asked } => asked.is_some_and(|asked| {
                sentinels_vouch(&shared.reports.borrow(), master, *in_url, asked, within)
            }),
            Self::Cluster { nodes, others, .. } => match myself(nodes) {
                Some(master) => masters_vouch(shared, master, nodes, others, within).await,
                None => true,
            },
        }
    }
}

fn naming<'a>(reports: &'a Reports, master: &Master) -> impl Iterator<Item = &'a Report> {
    reports.values().filter(|report| report.master.address == master.address)
}

/// Makes each Sentinel report again. Returns whether all have done so that were answering, because only one of them may know
/// of a failover.
async fn ask_sentinels(shared: &Shared, now: Moment) -> bool {
    let mut reports = shared.reports.subscribe();
    shared.inquiry.send_replace(());
    let is_awaited = |report: &Report| {
        report.is_connected && report.asked < now && now.since(report.asked) < ASK_EVERY * 3 / 2
    };
    let answered = async { reports.wait_for(|reports| !reports.values().any(is_awaited)).await.is_ok() };
    shared.env.clock.in_time(now + shared.config.timeout / 2, answered).await == Some(true)
}

fn sentinels_vouch(
    reports: &Reports,
    master: &Master,
    in_url: usize,
    asked: Moment,
    within: Duration,
) -> bool {
    let fresh = || reports.values().filter(|report| report.asked >= asked);
    let objects = |report: &Report| {
        report.is_failing_over
            || report.master.address != master.address && report.master.epoch >= master.epoch
    };
    let total = fresh().map(|report| report.sentinels).max().unwrap_or(in_url);
    let heard = fresh().filter(|report| report.master.address == master.address && report.silence < within);
    let heard: Vec<&Report> = heard.collect();
    // A Sentinel stands for those that are not in the URL and that it is in contact with.
    let unlisted = |report: &&Report| {
        report
            .usable
            .map_or(total, |usable| usable.saturating_sub(heard.len()))
            .min(total.saturating_sub(in_url))
    };
    !fresh().any(objects)
        && heard.iter().map(unlisted).max().is_some_and(|more| 2 * (heard.len() + more) >= total)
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

/// Asks the cluster's other masters until enough have answered. `connections` keeps the connections to them.
async fn masters_vouch(
    Shared { config, env, .. }: &Shared,
    master: &Node,
    nodes: &[Node],
    connections: &mut BTreeMap<Address, Connection>,
    within: Duration,
) -> bool {
    let ask = |node: &Node| {
        let (address, open) = (node.address.clone(), connections.get(&node.address).cloned());
        async move {
            let endpoint = Endpoint { config, env, location: Location::Tcp(address.clone(), None) };
            let view = async {
                let mut connection = if let Some(open) = open { open } else { endpoint.open(None).await? };
                RedisResult::Ok((read_nodes(&mut connection).await?, connection))
            };
            (address, view.await)
        }
    };
    let voters = || nodes.iter().filter(|node| node.votes());
    let mut views: FuturesUnordered<_> = voters().filter(|node| node.id != master.id).map(ask).collect();
    let (mut heard, until) = (usize::from(master.votes()), env.now() + config.timeout / 2);
    while 2 * heard < voters().count() {
        let Some(Some((address, view))) = env.clock.in_time(until, views.next()).await else {
            // A connection that a firewall has dropped would never answer.
            if !views.is_empty() {
                connections.clear();
            }
            return false;
        };
        let Ok((view, connection)) = view else {
            connections.remove(&address);
            continue;
        };
        connections.insert(address, connection);
        let Some(seen) = view.iter().find(|node| node.id == master.id) else { continue };
        if seen.is("fail") || master.votes() && !seen.votes() {
            return false;
        }
        heard += usize::from(!seen.is("fail?") && seen.silence < within);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether three Sentinels, of which `in_url` are in the URL, vouch for the master at port 1 in epoch 5. A report has the
    /// port and the epoch of the master that it names, that master's silence in seconds, and the number of usable Sentinels.
    fn vouch(in_url: usize, reports: &[(u16, u64, u64, usize)], is_failing_over: bool) -> bool {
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
        sentinels_vouch(&reports, &master(1, 5), in_url, Moment::BOOT, Duration::from_secs(2))
    }

    #[test]
    fn half_of_the_sentinels_must_have_heard_from_the_master_and_none_may_object() {
        let (fresh, stale) = ((1, 5, 1, 3), (1, 5, 3, 3));
        assert!(vouch(3, &[fresh, fresh], false));
        assert!(!vouch(3, &[fresh, fresh, fresh], true));
        assert!(!vouch(3, &[fresh], false));
        assert!(!vouch(3, &[fresh, stale, stale], false));
        assert!(!vouch(3, &[fresh, fresh, (2, 6, 0, 3)], false));
        assert!(vouch(3, &[fresh, fresh, (2, 4, 0, 1)], false), "the third has missed an earlier failover");
        assert!(vouch(1, &[fresh], false));
        assert!(!vouch(1, &[(1, 5, 1, 1)], false));
    }
}
