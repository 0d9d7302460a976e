//! `GET /healthz` and `GET /readyz`. They need no bearer token, so their responses must reveal no details about the engine.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use futures_util::future::select_ok;
use leasehold::remote::wire::{Code, Problem};
use leasehold::{Moment, Query};
use tokio::sync::Mutex;

use crate::http::reply::Failure;
use crate::service::{Service, Verb};

/// How long the result of a probe is reused.
const PROBE_MAX_AGE: Duration = Duration::from_secs(1);

/// The name that a probe reads. Nothing locks it.
const PROBE_NAME: &str = "leasehold-readyz";

/// When the latest probe ended, and whether the engine answered.
#[derive(Default)]
pub(super) struct Readiness(Mutex<Option<(Moment, bool)>>);

/// Check that the process is alive
#[cfg_attr(test, utoipa::path(
    get, path = "/healthz", tag = "operations", security(()),
    responses((status = 200, description = "The process answers.", body = String)),
))]
pub(super) async fn alive() -> &'static str {
    "ok\n"
}

/// Check that the replica can serve locks
///
/// With several engines, the replica is ready while any of them answers.
#[cfg_attr(test, utoipa::path(
    get, path = "/readyz", tag = "operations", security(()),
    responses(
        (status = 200, description = "The engine answered a read within the last second.", body = String),
        (status = 503, description = "The engine does not answer, or the service is stopping."),
    ),
))]
pub(super) async fn ready(
    State(service): State<Arc<Service>>,
    Extension(readiness): Extension<Arc<Readiness>>,
) -> Result<&'static str, Failure> {
    let detail = match service.long_poll(Moment::NEVER, readiness.engine_answers(&service)).await {
        Some(true) if !service.is_stopping() => return Ok("ok\n"),
        Some(false) => "the engine does not answer; run `leasehold doctor` on it",
        _ => "the service is stopping; use another replica",
    };
    Err(Problem::new(Code::Unavailable, detail).into())
}

impl Readiness {
    async fn engine_answers(&self, service: &Service) -> bool {
        let mut latest = self.0.lock().await;
        if let Some((ended, answered)) = *latest
            && service.env.now().since(ended) < PROBE_MAX_AGE
        {
            return answered;
        }
        let answered = probe(service).await.is_ok();
        *latest = Some((service.env.now(), answered));
        answered
    }
}

/// Reads from the engine. If the service's configuration has several engines (*tiers*), the probe succeeds if any of them
/// answers. All replicas share the tiers, so if one failed tier made every replica unready, a load balancer would cut off the
/// holders on all other tiers too.
async fn probe(service: &Service) -> leasehold::Result<()> {
    let query = || Query { prefix: PROBE_NAME.into(), after: None, limit: 1 };
    let tiers = service.engine.router().map(|router| router.tiers()).unwrap_or_default();
    if tiers.is_empty() {
        return service.inspect(query()).await.map(drop);
    }
    let sent = service.env.now();
    let reads = select_ok(tiers.iter().map(|tier| tier.engine.inspect(query(), None)));
    let first = service.in_time("inspect", reads).await.and_then(|first| first.map(drop));
    first.map_err(|error| service.record_failure(None, Verb::Read, sent, error))
}
