//! The routes that mirror the methods of `Engine`, for `leasehold://` clients: `POST /v1/batch/*` and `POST /v1/watch`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use futures_util::{StreamExt, stream};
use leasehold::remote::wire::{self, BATCH_MAX, Batch, Code, Problem, Results, millis};
use leasehold::{ClaimId, Error, ErrorKind, Meta};
use leasehold_core::engine::{Left, Refusal};
use leasehold_core::{Hint, Leave, Refresh, Standing};
use serde::Deserialize;

use crate::http::extract::{Body, Caller, Params};
use crate::http::reply::Failure;
use crate::queue::key::OwnClaim;
use crate::queue::repeat::gone;
use crate::queue::reservations::stamp;
use crate::queue::terms::{Terms, check_wait, invalid};
use crate::service::{ENGINE_TIMEOUT, Service, Verb, unanswered};
use crate::state::claims::Shape;

/// Options for all claims of a `join`.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(super) struct JoinOptions {
    /// A shorter length for the first lease. The first refresh then extends it.
    first_ttl_ms: Option<u64>,
    /// Leaves no claim waiting. One that is not held does not exist afterwards, and its result is the error `busy`. If the result is
    /// `queued` all the same, end the claim.
    #[serde(rename = "try")]
    is_try: Option<bool>,
}

/// Queue claims
///
/// It does not wait. Needs the right `lock`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/batch/join", tag = "engine", params(JoinOptions), request_body = Batch<wire::Join>,
    responses(
        (status = 200, description = "One result for each claim, also for an invalid one.", body = Results),
    ),
))]
pub(super) async fn join(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Params(options): Params<JoinOptions>,
    Body(batch): Body<Batch<wire::Join>>,
) -> Result<Json<Results>, Failure> {
    let (until, is_try) = (service.env.now() + ENGINE_TIMEOUT, options.is_try.unwrap_or_default());
    let (valid, refusals) = check_each(batch, |join| {
        let own = service.own_claim(&principal, &join.name, &join.key, &join.home)?;
        // A claim that has ended is rejected only if it is bound to this replica. The engine contract allows a portable claim,
        // which any replica can serve, to join again.
        if !own.home.is_empty() && service.claims.has_ended(own.claim.id) {
            // If the claim ended as a try that found the lock busy, the client may be retrying because it lost the reply. It then
            // gets "busy" again.
            return Err(if is_try && service.claims.was_refused(own.claim.id) { busy() } else { gone() });
        }
        let terms = Terms {
            capacity: join.capacity,
            weight: join.weight,
            ttl_ms: Some(join.ttl_ms),
            first_ttl_ms: options.first_ttl_ms,
            at_least_ms: join.at_least_ms,
            meta: Meta { owner: join.owner.into(), payload: join.payload.map(Into::into) },
            fenced: join.fenced,
        };
        let mut checked = service.check_terms(&principal, &own, terms)?;
        stamp(&mut checked.claim.meta, &principal.name);
        service.claims.admit(&principal.name, own.claim.id, Shape::of(&checked.claim), until)?;
        if !own.home.is_empty() {
            service.claims.mark_single_use(&principal.name, own.claim.id);
        }
        Ok((checked.claim, (own, checked.ttl, checked.first)))
    })?;
    let (claims, leases): (Vec<_>, Vec<_>) = valid.into_iter().unzip();
    let names = claims.iter().map(|claim| &claim.name).collect();
    let _turn = match service.batch_turn(&principal.name, Verb::Join, names).await {
        Ok(turn) => turn,
        Err(problem) => return Ok(fail_all(refusals, &problem)),
    };
    if claims.is_empty() {
        return Ok(merge(refusals, std::iter::empty()));
    }
    let pass = match service.await_limiter(&claims).await {
        Ok(pass) => pass,
        Err(error) => return Ok(fail_all(refusals, &error.into())),
    };
    let answers = service.join(pass, &principal.name, &claims, is_try).await.results;
    let states = answers
        .into_iter()
        .zip(leases)
        .map(|(answer, (own, ttl, first))| state(promise(&service, &own, first, answer), own.claim.id, ttl));
    Ok(merge(refusals, states))
}

/// Options of a `refresh`.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(super) struct RefreshOptions {
    /// The fencing tokens of the claims, in their order and separated by commas, with 0 for a claim that has none. A service on
    /// SQLite learns from them that it has lost its file.
    #[cfg_attr(test, param(pattern = "^[0-9]{1,16}(,[0-9]{1,16})*$"))]
    tokens: Option<String>,
}

impl RefreshOptions {
    /// Pairs each request with its token, or with 0.
    fn pair<T>(&self, batch: Batch<T>) -> Result<Batch<(T, u64)>, Problem> {
        let tokens: Result<Vec<_>, _> =
            self.tokens.iter().flat_map(|all| all.split(',')).map(str::parse).collect();
        let tokens =
            tokens.map_err(|_| invalid("`tokens` is not a list of numbers; separate them by commas"))?;
        let tokens = tokens.into_iter().chain(std::iter::repeat(0));
        Ok(Batch { claims: batch.claims.into_iter().zip(tokens).collect() })
    }
}

/// Renew held and waiting claims
///
/// Needs the right `lock`. For a reservation, `key` may also be its public id, and `ttl_ms` may be up to `max_reservation_ms`.
/// Another principal's reservation needs the right `admin` too.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/batch/refresh", tag = "engine", params(RefreshOptions), request_body = Batch<wire::Refresh>,
    responses(
        (status = 200, description = "One result for each claim, also for an invalid one.", body = Results),
    ),
))]
pub(super) async fn refresh(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Params(options): Params<RefreshOptions>,
    Body(batch): Body<Batch<wire::Refresh>>,
) -> Result<Json<Results>, Failure> {
    let checked = check_each(options.pair(batch)?, |(item, token)| {
        let own = service.own_claim(&principal, &item.name, &item.key, &item.home)?;
        let ttl = service.check_ttl(&principal, &own.target, item.ttl_ms);
        let may_be_id = !own.is_home_given && !service.claims.knows(own.claim.id);
        Ok((own, (ttl, may_be_id, item, token)))
    })?;
    let (valid, refusals) = check_homes(&service, checked).await;
    let names = valid.iter().map(|(own, _)| &own.claim.name).collect();
    let _turn = match service.batch_turn(&principal.name, Verb::Refresh, names).await {
        Ok(turn) => turn,
        Err(problem) => return Ok(fail_all(refusals, &problem)),
    };
    let ordinary = valid.iter().filter_map(|(own, (ttl, ..))| {
        Some(Refresh { claim: own.claim.clone(), ttl: *ttl.as_ref().ok()?, raise: None })
    });
    let ordinary: Vec<_> = ordinary.collect();
    let answers = service.refresh(&principal.name, &ordinary).await.results;
    let answered = valid.iter().filter(|(_, (ttl, ..))| ttl.is_ok()).zip(&answers);
    let gone = answered.filter(|(_, answer)| matches!(answer, Ok(Standing::Gone)));
    let gone: Vec<_> = gone.map(|((own, (.., token)), _)| (own, *token)).collect();
    service.report_gone(&gone).await;
    let mut answers = answers.into_iter();
    let mut states = Vec::with_capacity(valid.len());
    for (own, (ttl, may_be_id, item, _)) in valid {
        let result = ttl.map(|ttl| {
            let answer =
                promise(&service, &own, None, answers.next().unwrap_or_else(|| Err(unanswered("refresh"))));
            if matches!(answer, Ok(Standing::Held { .. }) | Err(_)) {
                service.metrics.renewal(&own.claim.name, answer.is_ok());
            }
            state(answer, own.claim.id, ttl)
        });
        let reservation = match &result {
            Ok(state) if !(may_be_id && matches!(state, wire::State::Gone)) => Ok(None),
            _ => service.renew_reservation(&principal, &own, &item).await,
        };
        states.push(match reservation {
            Ok(Some((id, standing))) => state(Ok(standing), id, Duration::from_millis(item.ttl_ms)),
            Ok(None) => result.unwrap_or_else(failed),
            Err(problem) => failed(problem),
        });
    }
    Ok(merge(refusals, states.into_iter()))
}

/// End claims
///
/// Needs the right `lock`.
/// If claims were already missing, the header `leasehold-missing` has the caller's address and their positions in the batch, separated by spaces.
/// If that address is not the client's own, a proxy may have sent the request twice.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/batch/leave", tag = "engine", request_body = Batch<wire::Leave>,
    responses(
        (status = 200, description = "One result for each claim, also for an invalid one.", body = Results),
    ),
))]
pub(super) async fn leave(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    peer: Option<Extension<SocketAddr>>,
    Body(batch): Body<Batch<wire::Leave>>,
) -> Result<impl IntoResponse, Failure> {
    let checked = check_each(batch, |item| {
        Ok((service.own_claim(&principal, &item.name, &item.key, &item.home)?, item.manner.into()))
    })?;
    let (valid, refusals) = check_homes(&service, checked).await;
    let leaves: Vec<_> = valid.into_iter().map(|(own, manner)| Leave { claim: own.claim, manner }).collect();
    let names = leaves.iter().map(|item| &item.claim.name).collect();
    let _turn = match service.batch_turn(&principal.name, Verb::Leave, names).await {
        Ok(turn) => turn,
        Err(problem) => return Ok((None, fail_all(refusals, &problem))),
    };
    let answers = service.leave(&leaves).await.results;
    let missing = peer.and_then(|peer| missing_header(*peer, &refusals, &answers));
    let states = answers.into_iter().map(|answer| answer.map_or_else(failed, |_| wire::State::Gone));
    Ok((missing.map(|value| [(wire::MISSING_HEADER, value)]), merge(refusals, states)))
}

/// Builds the value of [`wire::MISSING_HEADER`]: the caller's address, and the batch positions of the claims that were already
/// missing or had lost their session. Returns `None` if there is no such claim.
fn missing_header(
    peer: SocketAddr,
    refusals: &[Option<Problem>],
    answers: &[leasehold::Result<Left>],
) -> Option<String> {
    let missing: Vec<_> = (0..refusals.len())
        .filter(|&position| refusals[position].is_none())
        .zip(answers)
        .filter(|(_, answer)| {
            matches!(answer.as_ref().map_err(Error::kind), Ok(Left::Missing) | Err(ErrorKind::Lost))
        })
        .map(|(position, _)| position.to_string())
        .collect();
    (!missing.is_empty()).then(|| format!("{peer} {}", missing.join(" ")))
}

/// Wait for a hint about a claim
///
/// Needs the right `lock`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/watch", tag = "engine", request_body = wire::Watch,
    responses(
        (status = 200, description = "A hint, or none if the time is up.", body = wire::Hint),
        (status = 421, description = "The claim is bound to another replica."),
    ),
))]
pub(super) async fn watch(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Body(request): Body<wire::Watch>,
) -> Result<Json<wire::Hint>, Failure> {
    let until = service.env.now() + check_wait(request.wait_ms)?;
    let own = service.own_claim(&principal, &request.name, &request.key, &request.home)?;
    let mut hints = service.engine.watch(&own.claim).chain(stream::pending());
    Ok(Json(match service.long_poll(until, hints.next()).await.flatten() {
        Some(Hint::Held(token)) => wire::Hint::Held { token: token.get() },
        Some(Hint::Look) => wire::Hint::Look,
        None => wire::Hint::None,
    }))
}

/// The valid requests of a batch, and one entry for every request of the batch: `None` if it is valid, and otherwise why it was
/// rejected.
type Split<T> = (Vec<T>, Vec<Option<Problem>>);

fn check_each<T, V>(batch: Batch<T>, check: impl Fn(T) -> Result<V, Problem>) -> Result<Split<V>, Problem> {
    if batch.claims.len() > BATCH_MAX {
        return Err(invalid(format!(
            "the batch has {} claims; send at most {BATCH_MAX}",
            batch.claims.len()
        )));
    }
    let mut valid = Vec::new();
    let refusals =
        batch.claims.into_iter().map(|item| check(item).map(|item| valid.push(item)).err()).collect();
    Ok((valid, refusals))
}

/// Rejects the requests that fail [`Service::check_home`], as when their claim belongs to another replica, and keeps the others.
async fn check_homes<'a, T>(
    service: &Arc<Service>,
    (requests, mut refusals): Split<(OwnClaim<'a>, T)>,
) -> Split<(OwnClaim<'a>, T)> {
    let mut valid = Vec::with_capacity(requests.len());
    for (refusal, request) in
        refusals.iter_mut().filter(|refusal| refusal.is_none()).zip(requests).collect::<Vec<_>>()
    {
        match service.check_home(&request.0).await {
            Ok(()) => valid.push(request),
            Err(problem) => *refusal = Some(problem),
        }
    }
    (valid, refusals)
}

/// Calls [`Service::promise`] for a held or queued claim, and changes the reply to `Gone` if the claim is already being removed.
fn promise(
    service: &Service,
    own: &OwnClaim<'_>,
    first: Option<Duration>,
    answer: leasehold::Result<Standing>,
) -> leasehold::Result<Standing> {
    let is_live = matches!(answer, Ok(Standing::Held { .. } | Standing::Queued { .. }));
    if is_live && !service.promise(&own.claim, own.home, first) { Ok(Standing::Gone) } else { answer }
}

/// Merges the states of the valid requests with the errors of the rejected ones, in the order of the batch.
fn merge(refusals: Vec<Option<Problem>>, mut states: impl Iterator<Item = wire::State>) -> Json<Results> {
    let results = refusals.into_iter().filter_map(|refusal| refusal.map(failed).or_else(|| states.next()));
    Json(Results { results: results.collect() })
}

/// Answers all valid requests with one problem.
fn fail_all(refusals: Vec<Option<Problem>>, problem: &Problem) -> Json<Results> {
    merge(refusals, std::iter::repeat_with(|| failed(problem.clone())))
}

/// Converts the engine's reply to its wire form. The TTL is capped at the requested one, because it may have been rounded up to a
/// session's TTL.
fn state(answer: leasehold::Result<Standing>, id: ClaimId, asked: Duration) -> wire::State {
    match answer {
        Ok(Standing::Held { token, ttl }) => {
            wire::State::Held { id: id.to_string(), token: token.get(), ttl_ms: millis(ttl.min(asked)) }
        }
        Ok(Standing::Queued { ahead, ttl, look_again }) => wire::State::Queued {
            id: id.to_string(),
            ahead,
            ttl_ms: millis(ttl.min(asked)),
            look_again_ms: millis(look_again),
        },
        Ok(Standing::Refused(Refusal::Capacity { current })) => wire::State::Capacity { current },
        Ok(Standing::Refused(Refusal::QueueFull { max })) => wire::State::QueueFull { max },
        Ok(Standing::Refused(Refusal::Busy)) => failed(busy()),
        Ok(Standing::Refused(why)) => {
            failed(Problem::new(Code::Conflict, format!("the engine refused the claim: {why:?}")))
        }
        Ok(Standing::Gone) => wire::State::Gone,
        Err(error) => failed(error),
    }
}

fn busy() -> Problem {
    Problem::new(Code::Busy, "the lock is taken; retry later")
}

fn failed(problem: impl Into<Problem>) -> wire::State {
    match problem.into() {
        Problem { code: Code::Gone, .. } => wire::State::Gone,
        error => wire::State::Error { error },
    }
}
