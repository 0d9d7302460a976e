//! Makes, reads, extends and ends reservations, and acquires the guard for work under one.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;
use leasehold::clock::BootClock;
use leasehold::{Client, Clock, IfFree, Mode, Reservation, ReservationView, Token};
use leasehold_core::{FoundReservation, UndeliveredReservation};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::hold::Held;
use crate::query::millis;
use crate::request::{SERIAL_READS_MAX, with_terms};
use crate::runtime::within;
use crate::{Connection, Failure, Kind, Request, Result, Spec, spec};

/// How long a caller that has ended a reservation waits until its own client's guard shows the loss.
const LOSS_TIMEOUT: Duration = Duration::from_secs(5);

/// Names one reservation of a lock.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ReservationKey {
    /// Its fencing token.
    Token(i64),
    /// The id that the application has chosen for it.
    OwnerId(String),
}

fn not_reservable() -> Failure {
    Failure::invalid("only a mutex, permits or a pool's member can be reserved")
}

impl Request {
    /// Reserves the mutex, the permits or a member of the pool, never as a re-entry.
    pub(crate) async fn reserve(
        &self,
        connection: &Connection,
        span: Duration,
    ) -> Result<Option<UndeliveredReservation>> {
        let (name, wait) = (self.spec.names[0].as_str(), self.timeout.unwrap_or(Duration::MAX));
        let pool = (self.spec.kind == Kind::Pool).then_some(name);
        if let Some(engine) = &connection.test_engine
            && !engine.0.target(&self.locks, pool).admit(self.timeout.is_some()).await?
        {
            return Ok(None);
        }
        let client = connection.client(name, self.timeout).await?;
        let reserve = Box::pin(async {
            Ok(match (&self.spec.reservation, self.spec.kind) {
                (Some(ReservationKey::OwnerId(id)), _) => {
                    self.owned_by(&client, id)?.reserve_undelivered(span, wait).await?
                }
                (Some(ReservationKey::Token(_)), _) => {
                    return Err(Failure::invalid(
                        "the engine chooses a reservation's token; pass an owner id",
                    ));
                }
                (None, Kind::Mutex) => {
                    with_terms!(self, client.mutex(name)?).reserve_undelivered(span, wait).await?
                }
                (None, Kind::Permits) => {
                    let semaphore = with_terms!(self, client.semaphore(name, self.capacity)?);
                    semaphore.reserve_undelivered(self.weight, span, wait).await?
                }
                (None, Kind::Pool) => {
                    let pool = with_terms!(self, client.pool(name, &self.spec.members)?);
                    pool.reserve_undelivered(span, wait).await?
                }
                (None, _) => return Err(not_reservable()),
            })
        });
        // An enclosing `leasehold run` does not block a call that repeats the reservation under which it works.
        if let Err(deadlock) = self.refuse_nested(&client).await
            && (self.spec.reservation.is_none() || self.find(connection).await?.is_none())
        {
            return Err(deadlock);
        }
        let reservation = self.naming_holders(connection, reserve).await?;
        connection.warn_of_route(&client, &self.locks[0]);
        Ok(reservation)
    }

    fn owned_by(&self, client: &Client, id: &str) -> Result<Reservation> {
        let name = self.spec.names[0].as_str();
        Ok(match self.spec.kind {
            Kind::Mutex => with_terms!(self, client.mutex(name)?).reservation(id)?,
            Kind::Permits => with_terms!(self, client.semaphore(name, self.capacity)?)
                .reservation(id)?
                .permits(self.weight),
            Kind::Pool => with_terms!(self, client.pool(name, &self.spec.members)?).reservation(id)?,
            _ => return Err(not_reservable()),
        })
    }

    /// Finds the reservation that this request names.
    pub(crate) async fn find(&self, connection: &Connection) -> Result<Option<FoundReservation>> {
        let name = self.spec.names[0].as_str();
        let client = connection.client(name, self.timeout).await?;
        match (&self.spec.reservation, self.spec.kind) {
            (Some(ReservationKey::OwnerId(id)), _) => Ok(Box::pin(self.owned_by(&client, id)?.find()).await?),
            (Some(ReservationKey::Token(token)), Kind::Mutex | Kind::Permits) => {
                let mutex = with_terms!(self, client.mutex(name)?);
                Ok(Box::pin(mutex.find_reservation(spec::token(*token)?)).await?)
            }
            (Some(_), Kind::Pool) => Err(Failure::invalid(
                "the members of a pool can have equal tokens; pass the owner id, or use the mutex `POOL/MEMBER`",
            )),
            (Some(_), _) => Err(not_reservable()),
            (None, _) => Err(Failure::invalid("no reservation was named; pass its token or its owner id")),
        }
    }

    async fn require(&self, connection: &Connection) -> Result<FoundReservation> {
        self.find(connection).await?.ok_or_else(|| {
            let key = match self.spec.reservation {
                Some(ReservationKey::Token(token)) => format!("the token {token}"),
                _ => "this owner id".to_owned(),
            };
            let lock = self.describe();
            Failure::new(
                "Lost",
                format!("no reservation of {lock} has {key}, so it has expired or was ended; reserve the lock again"),
            )
        })
    }

    /// Reads the reservation that this request names, or else all those of its locks.
    pub(crate) async fn read_reservations(&self, connection: &Connection) -> Result<Vec<ReservationView>> {
        if self.spec.reservation.is_some() {
            let Some(found) = self.find(connection).await? else { return Ok(Vec::new()) };
            return Ok(vec![found.view().await?]);
        }
        let (client, mut views) = (connection.client(&self.spec.names[0], None).await?, Vec::new());
        for names in self.locks.chunks(SERIAL_READS_MAX) {
            let reads = names.iter().map(|name| async { client.mutex(name.as_str())?.reservations().await });
            views.extend(try_join_all(reads).await?.into_iter().flatten());
        }
        Ok(views)
    }

    /// Returns about how long the reservation lasts.
    pub(crate) async fn extend_reservation(
        &self,
        connection: &Connection,
        span: Duration,
    ) -> Result<Duration> {
        let until = self.require(connection).await?.extend(span).await?.until;
        let now = SystemTime::UNIX_EPOCH + Duration::from_micros(BootClock.wall_micros());
        Ok(span.max(until.duration_since(now).unwrap_or_default()))
    }

    /// Returns whether the reservation was found. It does not wait for a guard of this process, because the caller may be the work
    /// under that guard, whose release then frees the lock.
    pub(crate) async fn end_reservation(&self, connection: &Connection) -> Result<bool> {
        let Some(found) = self.find(connection).await? else { return Ok(false) };
        let workers = connection.process.holds.workers(found.name());
        let Some(worker) = workers.iter().find(|state| state.reservation == Some(found.token())) else {
            return Ok(found.end().await.map(|()| true)?);
        };
        // `end` makes a valid guard of its own client notice the loss at once, but it would wait for any other guard.
        if let Some(lease) = worker.lease(found.name()).filter(|_| worker.is_through(connection)) {
            tokio::select! {
                ended = found.end() => {
                    ended?;
                    within(Some(LOSS_TIMEOUT), lease.lost()).await;
                    return Ok(true);
                }
                () = lease.lost() => {}
            }
        }
        Ok(found.begin_end().await.map(|_| true)?)
    }

    /// Turns a request for work under a reservation into one that has its lock and its token. Only those tell whether a hold of the
    /// caller belongs to the same reservation.
    pub(crate) async fn resolve(&self, connection: &Connection) -> Result<Arc<Self>> {
        let found = self.require(connection).await?;
        let kind = if self.spec.kind == Kind::Pool { Kind::Mutex } else { self.spec.kind };
        let names = vec![found.name().as_str().to_owned()];
        Self::under(Spec { kind, names, at_least_ms: None, ..self.spec.clone() }, Some(Box::new(found)))
    }

    /// The token of the reservation under which a [resolved](Self::resolve) request works.
    pub(crate) fn reservation(&self) -> Option<Token> {
        self.found.as_deref().map(FoundReservation::token)
    }

    /// Returns `None` if other work is still running under the reservation when the timeout ends.
    pub(crate) async fn work_under(&self, found: &FoundReservation) -> Result<Option<Held>> {
        let guard = found.work(self.timeout.unwrap_or(Duration::MAX)).await.if_free()?;
        Ok(guard.map(|guard| match (self.spec.kind, guard.mode()) {
            (Kind::Mutex, Mode::Exclusive) => Held::Guards(vec![guard], None),
            _ => Held::ReservedPermits(guard),
        }))
    }
}

pub(crate) fn to_json(view: &ReservationView) -> Value {
    json!({
        "name": view.name,
        "token": view.token.get(),
        "state": view.state,
        "untilMs": millis(view.until.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()),
        "owner": view.owner,
        "ownerId": view.owner_id,
        "payload": view.payload,
        "worker": view.worker,
    })
}
