//! Runs core's logic for reservations inside the service, with a client whose requests count as those of one principal.

use std::pin::Pin;
use std::sync::Arc;

use leasehold::observe::{Event, Observer};
use leasehold::remote::wire::Problem;
use leasehold::{Client, Engine, Error, ErrorKind, ListingHandle, Page, Query, Result};
use leasehold_core::engine::Left;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{Batch, Claim, Leave, Refresh, Reply, Standing};

use super::reservations::{show_as, stamp};
use crate::service::{ENGINE_TIMEOUT, Service};
use crate::state::claims::Shape;
use crate::state::load::FULL_READ;

impl Service {
    /// A client that acts for `principal`, with the label `owner`. It checks no rights. The metrics count the holds that it ends
    /// as lost, unless `is_owner` is set.
    pub(crate) fn client(
        self: &Arc<Self>,
        principal: &Arc<str>,
        owner: &str,
        is_owner: bool,
    ) -> Result<Client> {
        let engine = Forwarded { service: Arc::clone(self), principal: Arc::clone(principal), is_owner };
        Client::builder(engine).env(self.env.clone()).owner(owner).observer(Arc::new(Silent)).spawn()
    }
}

/// The service reports its engine's warnings and failures itself.
#[derive(Debug)]
struct Silent;

impl Observer for Silent {
    fn observe(&self, _: &Event<'_>) {}
}

/// The service's engine, behind its limits, counts and stamps.
#[derive(Clone)]
struct Forwarded {
    service: Arc<Service>,
    principal: Arc<str>,
    is_owner: bool,
}

impl std::fmt::Debug for Forwarded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Forwarded").field("principal", &self.principal).finish_non_exhaustive()
    }
}

fn over_limit(problem: Problem) -> Error {
    Error::new(ErrorKind::QueueFull, "reservation", problem.detail)
}

impl Forwarded {
    fn send_join(&self, claims: &[Claim], is_try: bool) -> Reply<Standing> {
        let (Self { service, principal, .. }, mut claims) = (self.clone(), claims.to_vec());
        Reply::later(async move {
            let (count, until) = (claims.len(), service.env.now() + ENGINE_TIMEOUT);
            let sent = async {
                for claim in &mut claims {
                    stamp(&mut claim.meta, &principal);
                    service
                        .claims
                        .admit(&principal, claim.id, Shape::of(claim), until)
                        .map_err(over_limit)?;
                }
                let pass = service.await_limiter(&claims).await?;
                Ok(service.join(pass, &principal, &claims, is_try).await.results)
            };
            sent.await
                .unwrap_or_else(|error: Error| std::iter::repeat_n(Err(error), count).collect::<Batch<_>>())
        })
    }
}

impl Wrapper for Forwarded {
    fn inner(&self) -> &dyn Engine {
        &*self.service.engine
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.send_join(claims, false)
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.send_join(claims, true)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        let (Self { service, principal, .. }, claims) = (self.clone(), claims.to_vec());
        Reply::later(async move { service.refresh(&principal, &claims).await.results })
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        let (Self { service, is_owner, .. }, claims) = (self.clone(), claims.to_vec());
        Reply::later(async move { service.end(&claims, is_owner).await.results })
    }

    fn inspect(
        &self,
        query: Query,
        handle: Option<&ListingHandle>,
    ) -> Pin<Box<dyn Future<Output = Result<Page>> + Send>> {
        let (Self { service, principal, .. }, handle) = (self.clone(), handle.cloned());
        Box::pin(async move {
            let turn = service.read_turn(&principal, query.first().as_ref(), FULL_READ).await;
            let _turn = turn.map_err(over_limit)?;
            let mut page = service.inspect_with(query, handle.as_ref()).await?;
            let claims = page.queues.iter_mut().flat_map(|queue| &mut queue.claims);
            claims.for_each(|claim| show_as(&mut claim.meta, &principal));
            Ok(page)
        })
    }
}
