//! The calls that yield no hold, and their plain results.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use leasehold::{ClaimView, ErrorKind, Name, Query, QueueView, Reach, Token};
use leasehold_core::UndeliveredReservation;
use leasehold_core::kit::forward::work_companion;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};

use crate::runtime::within;
use crate::spec::duration;
use crate::{Connection, Failure, Request, Result, Spec, reservation};

/// How many queues one request of `inspect` asks for.
const PAGE_SIZE: usize = 500;

/// A call that yields no hold. `README.md` has the fields and the results.
#[derive(Deserialize)]
#[serde(tag = "what", rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub(crate) enum Question {
    Ping {},
    Inspect { prefix: String },
    HasWaiters { name: String },
    Leader { name: String },
    NextLeader { name: String, after: Option<u64>, timeout_ms: Option<f64> },
    History { name: String },
    Forget { name: String },
    Reserve { lock: Box<Spec>, duration_ms: f64 },
    ExtendReservation { lock: Box<Spec>, duration_ms: f64 },
    EndReservation { lock: Box<Spec> },
    Reservations { lock: Box<Spec> },
}

/// The result of a query, until its caller takes it. If the caller is cancelled first, dropping this withdraws a reservation
/// that has no owner id.
pub struct QueryResult {
    found: Found,
    /// The reservation, if the query made one, and its connection, which must stay open so that it can be withdrawn.
    reservation: Option<(UndeliveredReservation, Arc<Connection>)>,
}

/// What a query has found.
#[derive(Serialize)]
#[serde(untagged)]
pub enum Found {
    /// A listing. It can be long, so it is written directly, and as rows without the names of their fields.
    Queues(#[serde(serialize_with = "write_rows")] Vec<QueueView>),
    /// Anything else.
    Other(Value),
}

impl Found {
    /// Returns it as JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("every key is a string")
    }
}

impl QueryResult {
    /// Returns the result. If the query made a reservation, it is no longer withdrawn.
    pub fn deliver(self) -> Found {
        self.reservation.map_or(self.found, |(reservation, _)| {
            let reserved = reservation.deliver();
            Found::Other(json!({ "member": reserved.member, "token": reserved.token.get() }))
        })
    }

    /// The query that ends the reservation which this query has made. One with an owner id is never undone.
    pub fn undo(&self) -> Option<String> {
        let made = self.reservation.as_ref().filter(|(made, _)| made.is_withdrawable())?.0.reserved();
        let lock = json!({ "names": [made.name], "reservation": { "token": made.token.get() } });
        Some(json!({ "what": "endReservation", "lock": lock }).to_string())
    }
}

/// Runs the `query` field of a `query` message. Both the argument and the result are JSON.
pub async fn answer(connection: Arc<Connection>, query: String) -> Result<QueryResult> {
    let question: Question =
        serde_json::from_str(&query).map_err(|error| Failure::invalid(error.to_string()))?;
    question.answer(connection).await
}

impl Question {
    pub(crate) async fn answer(self, connection: Arc<Connection>) -> Result<QueryResult> {
        let client = |name| connection.client(name, None);
        let request = |lock: &Spec| Request::new(lock.clone());
        let value = match &self {
            Self::Ping {} => {
                let client = client("").await?;
                match client.inspect(Query::exactly(&Name::new("leasehold/ping")?)).await {
                    // The user may have access only to other names. Fall back to a listing, which shows only the permitted
                    // names but can cost more.
                    Err(error) if error.kind() == ErrorKind::Denied => {
                        client.inspect(Query { limit: 1, ..Query::default() }).await?
                    }
                    page => page?,
                };
                let (info, has_jobs) = (client.info(), client.engine().jobs().is_some());
                let is_local = matches!(info.reach, Reach::Process | Reach::Host);
                json!({ "engine": info.engine, "owner": client.owner(), "local": is_local, "jobs": has_jobs })
            }
            Self::Inspect { prefix } => {
                let found = Found::Queues(inspect(&client(prefix).await?, prefix).await?);
                return Ok(QueryResult { found, reservation: None });
            }
            Self::HasWaiters { name } => has_waiters(&connection, &Name::new(name)?).await?.into(),
            Self::Leader { name } => leader(client(name).await?.election(name)?.leader().await?),
            Self::NextLeader { name, after, timeout_ms } => {
                let (after, timeout) = (after.and_then(Token::new), duration("the timeout", *timeout_ms)?);
                let election = connection.client(name, timeout).await?.election(name)?;
                leader(if timeout == Some(Duration::ZERO) {
                    election.leader().await?.filter(|leader| Some(leader.token) != after)
                } else {
                    within(timeout, election.next_leader(after)).await.transpose()?
                })
            }
            Self::History { name } => {
                let history = client(name).await?.job(name)?.history().await?;
                history.runs().iter().map(|run| json!(Run::from(run))).collect()
            }
            Self::Forget { name } => client(name).await?.job(name)?.forget().await?.into(),
            Self::Reserve { lock, duration_ms } => {
                let span = duration("the reservation", Some(*duration_ms))?.unwrap_or_default();
                let reserved = request(lock)?.reserve(&connection, span).await?;
                let reservation = reserved.map(|reservation| (reservation, connection));
                return Ok(QueryResult { found: Found::Other(Value::Null), reservation });
            }
            Self::ExtendReservation { lock, duration_ms } => {
                let span = duration("the reservation", Some(*duration_ms))?.unwrap_or_default();
                millis(request(lock)?.extend_reservation(&connection, span).await?).into()
            }
            Self::EndReservation { lock } => request(lock)?.end_reservation(&connection).await?.into(),
            Self::Reservations { lock } => request(lock)?
                .read_reservations(&connection)
                .await?
                .iter()
                .map(reservation::to_json)
                .collect(),
        };
        Ok(QueryResult { found: Found::Other(value), reservation: None })
    }
}

async fn inspect(client: &leasehold::Client, prefix: &str) -> Result<Vec<QueueView>> {
    let (handle, mut queues, mut after) = (leasehold::ListingHandle::new(), Vec::new(), None);
    loop {
        let page = client
            .inspect_with(Query { prefix: prefix.to_owned(), after, limit: PAGE_SIZE }, &handle)
            .await?;
        queues.extend(page.queues.into_iter().filter(|queue| !queue.name.is_companion()));
        after = page.next;
        if after.is_none() {
            return Ok(queues);
        }
    }
}

/// The lock whose waiters this connection's exclusive hold on `name` blocks. Work under a reservation blocks only other such work,
/// because the waiters of the lock itself must wait for the reservation's end anyway.
fn contended(connection: &Connection, name: Name) -> Name {
    let workers = connection.process.holds.workers(&name);
    let worker = workers.iter().find(|state| state.is_through(connection) && state.lease(&name).is_some());
    worker.and_then(|state| work_companion(&name, state.reservation?, true)).unwrap_or(name)
}

/// Whether a caller waits for this lock; `None` if the engine does not list the waiters of other clients.
pub(crate) async fn has_waiters(connection: &Connection, name: &Name) -> Result<Option<bool>> {
    let client = connection.client(name.as_str(), None).await?;
    let name = &contended(connection, name.clone());
    let queue = client.inspect(Query::exactly(name)).await?.queue(name);
    let waits = |claim: &ClaimView| claim.token.is_none() && !claim.looks_dead();
    let is_found = queue.is_some_and(|queue| queue.claims.iter().any(waits));
    let own_queues = client.route(name)?.map_or(client.info().own_queues, |route| route.info.own_queues);
    Ok((is_found || !own_queues).then_some(is_found))
}

fn write_rows<S: Serializer>(queues: &[QueueView], to: S) -> std::result::Result<S::Ok, S::Error> {
    let rows = queues
        .iter()
        .map(|queue| (&queue.name, queue.capacity, Vec::from_iter(queue.claims.iter().map(claim))));
    to.collect_seq(rows)
}

fn claim(claim: &ClaimView) -> impl Serialize {
    let known = |span: Duration| (!span.is_zero()).then(|| millis(span).max(1));
    (
        &claim.id,
        &claim.meta.owner,
        &claim.meta.payload,
        claim.weight,
        claim.token.map(Token::get),
        known(claim.age),
        known(claim.ttl_left),
        claim.revoked,
        claim.looks_dead(),
    )
}

fn leader(leader: Option<leasehold::Leader>) -> Value {
    leader
        .map(
            |leader| json!({ "address": leader.address, "owner": leader.owner, "token": leader.token.get() }),
        )
        .into()
}

/// One run of a job.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Run {
    /// The label of the client that ran it.
    pub owner: String,
    token: u64,
    started_ms: u64,
    scheduled_ms: Option<u64>,
    duration_ms: Option<u64>,
    end: Option<String>,
    succeeded: bool,
    key: Option<String>,
}

impl From<&leasehold::job::Run> for Run {
    fn from(run: &leasehold::job::Run) -> Self {
        Self {
            owner: run.owner().to_owned(),
            token: run.token().get(),
            started_ms: millis(run.started().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()),
            scheduled_ms: run
                .scheduled()
                .and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok())
                .map(millis),
            duration_ms: run.duration().map(millis),
            end: run.end().map(|end| end.to_string()),
            succeeded: run.is_success(),
            key: run.key().map(str::to_owned),
        }
    }
}

pub(crate) fn millis(span: Duration) -> u64 {
    span.as_millis().try_into().unwrap_or(u64::MAX)
}
