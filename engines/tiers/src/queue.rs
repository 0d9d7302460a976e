//! Sends each `join`, `try_claim` and `refresh` to the engine of its lock name, once the checks of the name's route have passed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::url::format_duration;
use leasehold_core::{
    Claim, Engine, EngineInfo, Error, ErrorKind, Guarantee, Name, Refresh, Reply, Result, Standing,
};

use crate::agreement::Agreement;
use crate::routing::home::Home;
use crate::routing::table::Table;
use crate::support::batch::{ByAddress, Method, fail_all, split};
use crate::support::host::Host;

/// The routing engine's state, which its `Engine`, `Router` and `JobStore` implementations share.
pub(crate) struct Dispatcher {
    pub(crate) host: Host,
    pub(crate) table: Table,
    pub(crate) info: EngineInfo,
    pub(crate) agreement: Agreement,
    /// The guarantees that the client requires of every route.
    pub(crate) required: Mutex<Vec<Guarantee>>,
}

/// Where a request goes. Requests with equal destinations are sent as one batch.
#[derive(PartialEq)]
enum Destination<'a> {
    Engine(ByAddress<'a, dyn Engine>),
    /// The lock name's `Home` (its route and engines), if that must first run its checks or read its engines' move records again.
    Unopened(ByAddress<'a, Arc<Home>>),
}

impl Dispatcher {
    /// Connects to the engines of `home`, and runs the checks that do not depend on the lock name. `max_wait` limits how long it
    /// waits to read other clients' routes on the engines that `home` does not use.
    async fn check(&self, home: &Home, max_wait: Duration) -> Result<()> {
        let (checked, surveyed) = join(home.check(), self.agreement.survey(home, max_wait)).await;
        checked?;
        home.require(&self.required.lock().unpoisoned().clone())?;
        surveyed
    }

    /// Returns the *home* of a lock name (its route and the engines that hold it), or an error if the name fails a check of its
    /// route. This writes nothing to the engines.
    pub(crate) async fn checked_home(&self, name: &Name) -> Result<&Home> {
        let home = self.table.home(name)?;
        self.check(home, Duration::MAX).await?;
        self.agreement.check_or_wait(name, &self.table.config).await?;
        home.make_current().await?;
        home.admit(name, self.table.all_tiers())?;
        Ok(home)
    }

    /// Prepares a home for claims. The first call runs all checks and the move's next step. Later calls only read the move
    /// records again, if the cached ones are too old.
    async fn open(&self, home: &Home, claims: &[Claim]) -> Result<()> {
        if home.is_open() {
            return home.make_current().await;
        }
        if self.agreement.announce() {
            for home in self.table.homes().filter(|home| home.is_moving()).map(Arc::clone) {
                // An error is ignored here, because the home's first lock repeats this step and reports it.
                self.host.connector.spawn(Box::pin(async move { drop(home.mark_pending().await) }));
            }
        }
        let shortest_ttl = claims.iter().map(Claim::waiting_ttl).min().unwrap_or_default();
        self.check(home, shortest_ttl / 4).await?;
        for claim in claims {
            // This check precedes `home.open`, because a client whose routes disagree with those of other clients must not
            // perform the cut-over.
            self.agreement.check_or_wait(&claim.name, &self.table.config).await?;
        }
        home.open().await
    }

    pub(crate) fn join(self: &Arc<Self>, claims: &[Claim], send: Method<Claim>) -> Reply<Standing> {
        let destination = |claim: &Claim| {
            self.agreement.note_ttl(claim.ttl);
            let home = self.table.home(&claim.name)?;
            if !home.is_open() || !home.is_current() {
                return Ok(Destination::Unopened(ByAddress(home)));
            }
            check_ttl(claim, &home.route().info)?;
            home.admit(&claim.name, self.table.all_tiers())?;
            self.agreement.admit(&claim.name, &self.table.config)?;
            Ok(Destination::Engine(ByAddress(&*home.engine)))
        };
        split(claims, destination, |destination, claims| match destination {
            Destination::Engine(ByAddress(engine)) => send(engine, claims),
            Destination::Unopened(ByAddress(home)) => {
                let (inner, home, claims) = (Arc::clone(self), Arc::clone(home), claims.to_vec());
                Reply::new(async move {
                    match inner.open(&home, &claims).await {
                        Ok(()) => inner.join(&claims, send).answers().await,
                        Err(error) => fail_all(claims.len(), &error),
                    }
                })
            }
        })
    }

    /// Renews claims. If a cut-over may have happened, this first reads the offsets again, because a claim that joined through
    /// another client may have a token from after the cut-over.
    pub(crate) fn refresh(&self, requests: &[Refresh]) -> Reply<Standing> {
        let destination = |request: &Refresh| {
            self.agreement.note_ttl(request.ttl);
            let home = self.table.home(&request.claim.name)?;
            home.admit_renewal(&request.claim.name)?;
            Ok(if home.awaits_cut_over() {
                Destination::Unopened(ByAddress(home))
            } else {
                Destination::Engine(ByAddress(&*home.engine))
            })
        };
        split(requests, destination, |destination, requests| match destination {
            Destination::Engine(ByAddress(engine)) => engine.refresh(requests),
            Destination::Unopened(ByAddress(home)) => {
                let (home, requests) = (Arc::clone(home), requests.to_vec());
                Reply::new(async move {
                    match home.follow_cut_over().await {
                        Ok(()) => home.engine.refresh(&requests).answers().await,
                        Err(error) => fail_all(requests.len(), &error),
                    }
                })
            }
        })
    }
}

/// Checks a claim's TTL against the engine's limits. The client's own check is not enough, because it may have run before the
/// engine was connected and had reported its real limits.
fn check_ttl(claim: &Claim, info: &EngineInfo) -> Result<()> {
    if (info.ttl_min..=info.ttl_max).contains(&claim.ttl) {
        return Ok(());
    }
    let [ttl, min, max] = [claim.ttl, info.ttl_min, info.ttl_max].map(format_duration);
    let message =
        format!("a TTL of {ttl} is outside what the engine `{}` offers; use {min} to {max}", info.engine);
    Err(Error::new(ErrorKind::InvalidInput, "lock", message))
}
