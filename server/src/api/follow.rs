//! `GET /v1/lock`. The followers of one name share one poll of the engine.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::extract::State;
use axum::{Extension, Json};
use hashbrown::HashMap;
use leasehold::remote::wire::Lock;
use leasehold::{Moment, Name, QueueView, Result, Token};
use serde::Deserialize;
use tokio::sync::{Semaphore, watch};

use super::extract::{Caller, Params};
use super::reply::Failure;
use super::view::{check_token, wire_lock};
use crate::access::Right;
use crate::service::{Service, lock, unanswered};
use crate::terms::check_wait;

/// The pause between two reads of a name that has followers.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The most polls in flight at the engine, so that followers of many names cannot crowd out renewals.
const POLLS_IN_FLIGHT: usize = 64;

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

/// The names that are being polled.
pub(super) struct Followers {
    polls: Mutex<HashMap<Name, watch::Sender<Option<Reading>>>>,
    in_flight: Semaphore,
}

struct Reading {
    /// A time just before the engine was asked.
    began: Moment,
    queue: Result<Option<Arc<QueueView>>>,
}

/// Show a lock, or follow its holder
///
/// With `wait_ms`, it answers when the first holder's token differs from `not_token`, or else when the time is up. The state
/// is never older than the request. A hold that is shorter than 100 ms may be missed. Needs the right `read`.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/lock", tag = "read", params(Follow),
    responses((status = 200, description = "The lock, which may be free.", body = Lock)),
))]
pub(super) async fn follow(
    State(service): State<Arc<Service>>,
    Extension(followers): Extension<Arc<Followers>>,
    Caller(principal): Caller,
    Params(request): Params<Follow>,
) -> Result<Json<Lock>, Failure> {
    let name = service.check_name(&principal, Right::Read, &request.name)?;
    let not_token = request.not_token.unwrap_or_default();
    check_token("not_token", not_token)?;
    let wait = check_wait(request.wait_ms.unwrap_or_default())?;
    let _open = service.load.admit(&principal)?;
    let queue = if wait.is_zero() {
        service.read_queue(&name).await?.map(Arc::new)
    } else {
        followers.await_change(&service, &name, Token::new(not_token), wait).await?
    };
    let free = || Lock { name: request.name, capacity: None, holders: Vec::new(), waiters: Vec::new() };
    Ok(Json(queue.as_deref().map_or_else(free, wire_lock)))
}

impl Followers {
    pub(super) fn new() -> Self {
        Self { polls: Mutex::default(), in_flight: Semaphore::new(POLLS_IN_FLIGHT) }
    }

    async fn await_change(
        self: &Arc<Self>,
        service: &Arc<Service>,
        name: &Name,
        known: Option<Token>,
        wait: Duration,
    ) -> Result<Option<Arc<QueueView>>> {
        let received = service.env.now();
        let is_news = |reading: &Reading| {
            let first_token = |queue: &QueueView| queue.claims.iter().find_map(|claim| claim.token);
            let is_same =
                reading.queue.as_ref().is_ok_and(|queue| queue.as_deref().and_then(first_token) == known);
            reading.began >= received && !is_same
        };
        let mut readings = self.subscribe(service, name);
        if let Some(queue) = service.long_poll(received + wait, next(&mut readings, &is_news)).await {
            return queue;
        }
        // The latest reading may be seconds old if the engine hangs.
        let ended = service.env.now();
        next(&mut readings, &|reading| reading.began >= ended || is_news(reading)).await
    }

    /// Starts the name's poll unless it is running.
    fn subscribe(self: &Arc<Self>, service: &Arc<Service>, name: &Name) -> watch::Receiver<Option<Reading>> {
        let mut polls = lock(&self.polls);
        let sender = polls.entry(name.clone()).or_insert_with(|| {
            let sender = watch::Sender::new(None);
            tokio::spawn(Arc::clone(self).poll(Arc::clone(service), name.clone(), sender.clone()));
            sender
        });
        sender.subscribe()
    }

    /// Reads the lock until it has no followers.
    async fn poll(
        self: Arc<Self>,
        service: Arc<Service>,
        name: Name,
        sender: watch::Sender<Option<Reading>>,
    ) {
        loop {
            let began = service.env.now();
            let read = async {
                let _turn = self.in_flight.acquire().await;
                Ok(service.read_queue(&name).await?.map(Arc::new))
            };
            let queue = service.in_time("inspect", read).await.and_then(|queue| queue);
            sender.send_replace(Some(Reading { began, queue }));
            service.env.clock.sleep_until(service.env.now() + POLL_INTERVAL).await;
            let mut polls = lock(&self.polls);
            if sender.is_closed() {
                polls.remove(&name);
                return;
            }
        }
    }
}

/// The queue of the first reading that is wanted.
async fn next(
    readings: &mut watch::Receiver<Option<Reading>>,
    wanted: &(dyn Fn(&Reading) -> bool + Sync),
) -> Result<Option<Arc<QueueView>>> {
    let reading = readings.wait_for(|reading| reading.as_ref().is_some_and(wanted)).await;
    let queue = reading.ok().and_then(|reading| Some(reading.as_ref()?.queue.clone()));
    queue.unwrap_or_else(|| Err(unanswered("inspect")))
}
