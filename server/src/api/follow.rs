//! `GET /v1/lock`. A request that waits for the holder to change is a *follower*. All followers of one principal for one lock
//! share one task that polls the engine.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use hashbrown::HashMap;
use leasehold::remote::wire::Problem;
use leasehold::{ClaimId, Moment, Name, Query, QueueView, ReservationView, Token};
use leasehold_core::kit::forward::{STANDBY_COMPANION, find_holder};
use leasehold_core::kit::listing::census::read_reservations;
use leasehold_core::sync::Unpoisoned;
use serde::Deserialize;
use tokio::sync::watch;

use crate::http::extract::{Caller, Params};
use crate::http::render;
use crate::http::reply::Failure;
use crate::http::view::{check_token, size};
use crate::queue::terms::check_wait;
use crate::service::{Service, unanswered};
use crate::state::load::FULL_READ;
use crate::state::turns::Turn;
use crate::tokens::right::Right;

/// The pause between two reads of a name that has followers.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The polling task shares its reading with the followers only up to this size. If the lock is larger, each follower reads the lock
/// itself, under the limit on concurrent reads.
const SHARED_BYTES_MAX: usize = 16 * 1024;

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub(super) struct Follow {
    /// The lock's name.
    name: String,
    /// The first holder's fencing token, as the caller last saw it. Absent or 0 means that no holder had a token.
    not_token: Option<u64>,
    /// How long to wait for that token to change. The default is not to wait.
    wait_ms: Option<u64>,
}

/// A principal, and the name that it follows.
type Followed = (Arc<str>, Name);

/// The polling tasks that are running.
#[derive(Default)]
pub(super) struct Followers {
    polls: Mutex<HashMap<Followed, watch::Sender<Option<Reading>>>>,
}

struct Reading {
    /// A time just before the read was sent to the engine.
    began: Moment,
    seen: Result<Seen, Problem>,
}

#[derive(Clone)]
struct Seen {
    first_token: Option<Token>,
    /// The lock that was read; `None` if it is too large to share.
    lock: Option<Lock>,
}

impl Seen {
    fn new(lock: Lock) -> Self {
        let first_token = lock.queue.iter().flat_map(|queue| &queue.claims).find_map(|claim| claim.token);
        Self { first_token, lock: (size(lock.queue.as_slice()) <= SHARED_BYTES_MAX).then_some(lock) }
    }
}

#[derive(Clone)]
struct Lock {
    /// `None` if the lock is free.
    queue: Option<QueueView>,
    /// The holder, if it is a candidate of an election that has not begun to lead.
    standby: Option<ClaimId>,
    /// The holder's token, if it is not a standby.
    leader: Option<Token>,
    reservations: Vec<ReservationView>,
}

/// Reads a lock, and checks whether its holder is a standby. That needs a second read if the holder has a payload, unless its
/// token is `leader`, which an earlier read has found.
async fn read(
    service: &Arc<Service>,
    (principal, name): &Followed,
    weight: u32,
    leader: Option<Token>,
) -> Result<(Lock, Turn), Problem> {
    let turn = service.read_turn(principal, Some(name), weight).await?;
    let (service, name) = (Arc::clone(service), name.clone());
    let reads = async move {
        let (began, has_readers) = (service.env.now(), service.target(&name)?.info().shared);
        let queue = service.inspect(Query::exactly(&name)).await?.queue(&name);
        let markers = async {
            let Some(name) = name.companion(STANDBY_COMPANION).filter(|_| has_readers) else {
                return Ok(Vec::new());
            };
            let queue = service.inspect(Query::exactly(&name)).await?.queue(&name);
            Ok(queue.map(|queue| queue.claims).unwrap_or_default())
        };
        let claims = queue.as_ref().map_or(&[][..], |queue| &queue.claims);
        let (standby, leader) =
            match find_holder(claims, leader, markers, || service.env.now().since(began)).await? {
                Some((holder, true)) => (Some(holder.id), None),
                holder => (None, holder.and_then(|(holder, _)| holder.token)),
            };
        let reservations = match &queue {
            Some(queue) => {
                read_reservations(queue, SystemTime::UNIX_EPOCH + service.wall_time(), |query| {
                    service.inspect(query)
                })
                .await?
            }
            None => Vec::new(),
        };
        Ok::<_, Problem>(Lock { queue, standby, leader, reservations })
    };
    let (lock, turn) = turn.run(reads).await?;
    Ok((lock?, turn))
}

/// Show a lock, or follow its holder
///
/// With `wait_ms`, it answers when the first holder's token differs from `not_token`, or else when the time is up. The state
/// is never older than the request. A hold that is shorter than 100 ms may be missed. A holder with `standby` keeps its token
/// when it begins to lead, so poll without `wait_ms` while that field is present. Needs the right `read`.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/lock", tag = "read", params(Follow),
    responses((status = 200, description = "The lock, which may be free.", body = leasehold::remote::wire::Lock)),
))]
pub(super) async fn follow(
    State(service): State<Arc<Service>>,
    Extension(followers): Extension<Arc<Followers>>,
    Caller(principal): Caller,
    Params(request): Params<Follow>,
) -> Result<Response, Failure> {
    let name = service.check_name(&principal, Right::Read, &request.name)?;
    let not_token = request.not_token.unwrap_or_default();
    check_token("not_token", not_token)?;
    let wait = check_wait(request.wait_ms.unwrap_or_default())?;
    let followed = (Arc::clone(&principal.name), name.clone());
    if !wait.is_zero()
        && let Some(lock) =
            followers.await_change(&service, followed.clone(), Token::new(not_token), wait).await?.lock
    {
        return Ok(render::lock(&name, lock.queue, lock.standby, lock.reservations, None));
    }
    let (lock, turn) = read(&service, &followed, FULL_READ, None).await?;
    Ok(render::lock(&name, lock.queue, lock.standby, lock.reservations, Some(turn)))
}

impl Followers {
    async fn await_change(
        self: &Arc<Self>,
        service: &Arc<Service>,
        followed: Followed,
        known: Option<Token>,
        wait: Duration,
    ) -> Result<Seen, Problem> {
        let received = service.env.now();
        let is_change = |reading: &Reading| {
            reading.began >= received && !reading.seen.as_ref().is_ok_and(|seen| seen.first_token == known)
        };
        let mut readings = self.subscribe(service, followed);
        if let Some(seen) = service.long_poll(received + wait, next(&mut readings, &is_change)).await {
            return seen;
        }
        // The wait is over, but the latest reading may be seconds old if the engine hangs. So this waits for a fresh reading.
        let ended = service.env.now();
        next(&mut readings, &|reading| reading.began >= ended || is_change(reading)).await
    }

    /// Subscribes to the readings of a lock, and starts its polling task if that is not running yet.
    fn subscribe(
        self: &Arc<Self>,
        service: &Arc<Service>,
        followed: Followed,
    ) -> watch::Receiver<Option<Reading>> {
        let mut polls = self.polls.lock().unpoisoned();
        let sender = polls.entry(followed.clone()).or_insert_with(|| {
            let sender = watch::Sender::new(None);
            tokio::spawn(Arc::clone(self).poll(Arc::clone(service), followed, sender.clone()));
            sender
        });
        sender.subscribe()
    }

    /// Reads the lock repeatedly, until it has no followers left.
    async fn poll(
        self: Arc<Self>,
        service: Arc<Service>,
        followed: Followed,
        sender: watch::Sender<Option<Reading>>,
    ) {
        let (mut weight, mut leader) = (FULL_READ, None);
        loop {
            let read_and_pause = async {
                let began = service.env.now();
                let lock = read(&service, &followed, weight, leader).await.map(|(lock, _turn)| lock);
                leader = lock.as_ref().ok().and_then(|lock| lock.leader);
                let seen = lock.map(Seen::new);
                weight = if seen.as_ref().is_ok_and(|seen| seen.lock.is_some()) { 1 } else { FULL_READ };
                sender.send_replace(Some(Reading { began, seen }));
                service.env.clock.sleep_until(service.env.now() + POLL_INTERVAL).await;
            };
            tokio::select! {
                () = read_and_pause => {}
                () = sender.closed() => {}
            }
            let mut polls = self.polls.lock().unpoisoned();
            if sender.is_closed() {
                polls.remove(&followed);
                return;
            }
        }
    }
}

/// Waits for the first reading that satisfies `wanted`.
async fn next(
    readings: &mut watch::Receiver<Option<Reading>>,
    wanted: &(dyn Fn(&Reading) -> bool + Sync),
) -> Result<Seen, Problem> {
    let reading = readings.wait_for(|reading| reading.as_ref().is_some_and(wanted)).await;
    let seen = reading.ok().and_then(|reading| Some(reading.as_ref()?.seen.clone()));
    seen.unwrap_or_else(|| Err(unanswered("inspect").into()))
}
