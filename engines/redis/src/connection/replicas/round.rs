//! One round with one master: a write, `WAIT` and `INFO replication`. It has a connection of its own, because `WAIT` blocks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, ErrorKind, RedisResult, Value, cmd};

use crate::config::Address;
use crate::connection::dial::{Connection, Endpoint, Location};
use crate::connection::replicas::liveness::{ACK_WITHIN, Liveness, Progress, Reading};
use crate::connection::replicas::monitors::{Monitors, Vouch};
use crate::connection::session::{Session, Transport};
use crate::connection::shared::Shared;
use crate::schema::keys;
use crate::wire::info::{Facts, Replica};
use crate::wire::origin::{Origin, Position, Ran};
use crate::{error, wire};

/// What a round has found.
#[derive(Clone, Debug)]
pub(super) enum Finding {
    /// With `wait_replicas`: this many replicas have acknowledged.
    Count(u32),
    /// The server does not let this user wait.
    Unsupported,
    Replicas {
        progress: Progress,
        vouch: Vouch,
    },
}

/// What the requests that wait for a round have passed to it.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// The slots of their keys.
    pub(super) slots: BTreeSet<usize>,
    /// The latest of their reports about the master.
    pub(super) origin: Option<Arc<Origin>>,
}

/// The state that one round leaves for the next.
pub(super) struct Rounds {
    node: Option<Address>,
    connection: Option<Connection>,
    monitors: Monitors,
    liveness: Liveness,
    /// The listed replicas that were not connected.
    absent: Vec<Replica>,
    connected: Vec<Replica>,
    /// How many acknowledgements came from others than the awaited replicas, if those have ended the last `WAIT` early.
    surplus: usize,
    slots: BTreeSet<usize>,
}

impl Rounds {
    pub(super) fn new(shared: &Shared, session: &Session, node: Option<Address>) -> Self {
        Self {
            node,
            connection: None,
            monitors: Monitors::of(shared, session),
            liveness: Liveness::default(),
            absent: Vec::new(),
            connected: Vec::new(),
            surplus: 0,
            slots: BTreeSet::new(),
        }
    }

    /// Call this when no further round follows at once.
    pub(super) fn rest(&mut self) {
        self.liveness.rest();
        self.absent.clear();
    }

    /// Returns the master's position before the round's write, if it shows one, and what the round has found.
    pub(super) async fn run(
        &mut self,
        shared: &Shared,
        session: &Session,
        Demand { slots, origin }: Demand,
    ) -> RedisResult<(Option<Position>, Finding)> {
        if !slots.is_empty() {
            self.slots = slots;
        }
        if let Some(origin) = &origin {
            self.connected = origin.facts.promotable();
        }
        let (mut connection, is_own) = match (self.connect(shared, session).await, &session.transport) {
            (Ok(connection), _) => (connection, true),
            // The server may be at its limit of connections. Other requests then have to wait for the round.
            (Err(_), Transport::Single(main)) => (main.clone(), false),
            (Err(error), _) => return Err(error),
        };
        let found = match shared.config.wait_replicas {
            Some(count) => self.count(shared, &mut connection, count).await,
            None => self.survey(shared, &mut connection).await,
        };
        match &found {
            Err(_) => self.monitors.doubt(),
            // A second connection to a host name or a proxy can reach another server.
            Ok((Some(at), _)) if origin.is_some_and(|origin| origin.position.history != at.history) => {}
            Ok(_) => self.connection = is_own.then_some(connection),
        }
        found
    }

    async fn connect(
        &mut self,
        Shared { config, env, .. }: &Shared,
        session: &Session,
    ) -> RedisResult<Connection> {
        if let Some(connection) = self.connection.take() {
            return Ok(connection);
        }
        let location = self.node.clone().map(|node| Location::Tcp(node, None)).or(session.location.clone());
        let location = location.ok_or((ErrorKind::Io, "the node of the request is unknown"))?;
        Endpoint { config, env, location }.open(None).await
    }

    /// Waits for a fixed number of replicas. It writes in each slot, because a sharded server waits only for the shards that the
    /// connection has written to.
    async fn count(
        &self,
        shared: &Shared,
        connection: &mut Connection,
        count: u32,
    ) -> RedisResult<(Option<Position>, Finding)> {
        let writes: Vec<_> = self.slots.iter().map(|&slot| write(shared, slot, None)).collect();
        let wait = wait(count as usize, shared.config.timeout / 2);
        let mut replies = send(shared, connection, [&writes[..], &[wait]].concat()).await?;
        let acks = redis::from_redis_value(replies.pop().unwrap_or(Value::Nil).extract_error()?)?;
        let writes: RedisResult<Vec<Ran>> =
            replies.into_iter().map(|it| Ran::parse(it.extract_error()?)).collect();
        // Several slots may be on several shards, whose positions differ.
        let position = if let [only] = &writes?[..] { only.position() } else { None };
        Ok((position, Finding::Count(acks)))
    }

    /// Waits for the live replicas, and asks the monitors if any replica is behind.
    async fn survey(
        &mut self,
        shared: &Shared,
        connection: &mut Connection,
    ) -> RedisResult<(Option<Position>, Finding)> {
        let now = shared.env.now();
        // A node that has no slot yet is importing that of the request.
        let importing = self.slots.first().copied().filter(|_| self.node.is_some());
        let slot = self.monitors.slot(connection, now).await?.or(importing).unwrap_or(0);
        let asking = Vec::from_iter(self.node.as_ref().map(|_| cmd("ASKING")));
        let awaited =
            self.liveness.awaited(&[&self.connected[..], &self.absent].concat(), now) + self.surplus;
        let requests =
            [write(shared, slot, None), wait(awaited, ACK_WITHIN), cmd("INFO").arg("replication").take()];
        let mut replies = send(shared, connection, [&asking[..], &requests].concat()).await?.into_iter();
        let mut last = || replies.next_back().unwrap_or(Value::Nil).extract_error();
        let (facts, acks, written) = (last(), last(), last());
        let is_withheld = |reply: &RedisResult<Value>| reply.as_ref().is_err_and(error::is_withheld);
        if is_withheld(&facts) || is_withheld(&acks) || written.as_ref().is_err_and(error::is_denied) {
            return Ok((None, Finding::Unsupported));
        }
        let (written, acks): (_, usize) = (Ran::parse(written?)?, redis::from_redis_value(acks?)?);
        let position = written.position().ok_or((ErrorKind::Io, "the server's replication has changed"))?;
        let (slow, time) = redis::from_redis_value(written.value)?;
        let reading = Reading { offset: position.offset, timed_out: acks < awaited, slow, time };

        self.connected = Facts(redis::from_redis_value(facts?)?).promotable();
        let acked = self.connected.iter().filter(|replica| replica.offset > Some(reading.offset)).count();
        let is_complete = acked >= self.connected.len().max(self.monitors.count(shared));
        self.absent = match is_complete {
            true => Vec::new(),
            false => self.monitors.absent(shared, connection, &self.connected).await?,
        };
        let replicas = [&self.connected[..], &self.absent].concat();
        let (progress, slow) = self.liveness.judge(&replicas, &reading, shared.env.now());
        let was_cut_short = !reading.timed_out && progress.is_pending;
        self.surplus = if was_cut_short { (acks + 1).saturating_sub(awaited - self.surplus) } else { 0 };
        if slow != reading.slow {
            send(shared, connection, [asking, vec![write(shared, slot, Some(&slow))]].concat()).await?;
        }
        let vouch = match progress.laggard {
            Some(_) => self.monitors.vouch(shared, progress.failing_for).await,
            None => Vouch::FULL,
        };
        Ok((Some(position), Finding::Replicas { progress, vouch }))
    }
}

/// The round's write, which can also replace the list of slow replicas.
fn write(shared: &Shared, slot: usize, slow: Option<&str>) -> Cmd {
    cmd("EVALSHA").arg(&shared.scripts().replicas.sha).arg(1).arg(keys::slow_replicas(slot)).arg(slow).take()
}

fn wait(replicas: usize, limit: Duration) -> Cmd {
    cmd("WAIT").arg(replicas).arg(wire::millis(limit)).take()
}

/// Sends the requests together, and once more with the script's source if the server lacks it.
async fn send(shared: &Shared, connection: &mut Connection, requests: Vec<Cmd>) -> RedisResult<Vec<Value>> {
    let replies = connection.send_all(requests.iter().cloned()).await?;
    let is_unknown = |reply: &Value| matches!(reply, Value::ServerError(error) if error.code() == "NOSCRIPT");
    if !replies.iter().any(is_unknown) {
        return Ok(replies);
    }
    let script = &shared.scripts().replicas;
    connection.send_all(requests.into_iter().map(|it| wire::with_source(&it, script).unwrap_or(it))).await
}
