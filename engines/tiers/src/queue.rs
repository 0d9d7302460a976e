//! Sends each `join`, `try_claim` and `refresh` to the engine of its lock name, once the checks of the name's route have passed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join;
use leasehold_core::url::format_duration;
use leasehold_core::{
    Claim, Engine, EngineInfo, Error, ErrorKind, Guarantee, Name, Refresh, Reply, Result, Standing,
};

use crate::agreement::Agreement;
use crate::routing::home::Home;
use crate::routing::table::Table;
use crate::support::batch::{Same, Verb, fail_all, split};
use crate::support::host::{Host, lock};

pub(crate) struct Inner {
    pub(crate) host: Host,
    pub(crate) table: Table,
    pub(crate) info: EngineInfo,
    pub(crate) agreement: Agreement,
    /// What the client requires of every route.
    pub(crate) required: Mutex<Vec<Guarantee>>,
}

/// Where a request goes. Equal destinations share a batch.
#[derive(PartialEq)]
enum Destination<'a> {
    Engine(Same<'a, dyn Engine>),
    Unopened(Same<'a, Arc<Home>>),
}

impl Inner {
    /// Connects to a home's engines, and checks everything that does not depend on the name.
    async fn check(&self, home: &Home, patience: Duration) -> Result<()> {
        let (checked, surveyed) = join(home.check(), self.agreement.survey(home, patience)).await;
        checked?;
        home.require(&lock(&self.required).clone())?;
        surveyed
    }

    /// The home of a name that passes every check of its route. It changes nothing in the engines.
    pub(crate) async fn checked_home(&self, name: &Name) -> Result<&Home> {
        let home = self.table.home(name)?;
        self.check(home, Duration::MAX).await?;
        self.agreement.settle(name, &self.table.config).await?;
        home.make_current().await?;
        home.admit(name, self.table.all_tiers())?;
        Ok(home)
    }

    /// Prepares a home for its first claims, or for the first after a pause.
    async fn open(&self, home: &Home, claims: &[Claim]) -> Result<()> {
        if home.is_open() {
            return home.make_current().await;
        }
        if self.agreement.announce() {
            for home in self.table.homes().filter(|home| home.is_moving()).map(Arc::clone) {
                // If this fails, the home's first lock reports it.
                self.host.connector.spawn(Box::pin(async move { drop(home.mark_pending().await) }));
            }
        }
        let life = claims.iter().map(Claim::waiting_ttl).min().unwrap_or_default();
        self.check(home, life / 4).await?;
        for claim in claims {
            // A client that disagrees with the others must not cut over.
            self.agreement.settle(&claim.name, &self.table.config).await?;
        }
        home.open().await
    }

    pub(crate) fn join(self: &Arc<Self>, claims: &[Claim], send: Verb<Claim>) -> Reply<Standing> {
        let destination = |claim: &Claim| {
            self.agreement.note_ttl(claim.ttl);
            let home = self.table.home(&claim.name)?;
            if !home.is_open() || !home.is_current() {
                return Ok(Destination::Unopened(Same(home)));
            }
            check_ttl(claim, &home.route().info)?;
            home.admit(&claim.name, self.table.all_tiers())?;
            self.agreement.admit(&claim.name, &self.table.config)?;
            Ok(Destination::Engine(Same(&*home.engine)))
        };
        split(claims, destination, |destination, claims| match destination {
            Destination::Engine(Same(engine)) => send(engine, claims),
            Destination::Unopened(Same(home)) => {
                let (inner, home, claims) = (Arc::clone(self), Arc::clone(home), claims.to_vec());
                Reply::later(async move {
                    match inner.open(&home, &claims).await {
                        Ok(()) => inner.join(&claims, send).await,
                        Err(error) => fail_all(claims.len(), &error),
                    }
                })
            }
        })
    }

    /// A claim that joined through another client may have a token from after the cut-over.
    pub(crate) fn refresh(&self, asks: &[Refresh]) -> Reply<Standing> {
        let destination = |ask: &Refresh| {
            self.agreement.note_ttl(ask.ttl);
            let home = self.table.home(&ask.claim.name)?;
            home.admit_renewal(&ask.claim.name)?;
            Ok(if home.awaits_cut_over() {
                Destination::Unopened(Same(home))
            } else {
                Destination::Engine(Same(&*home.engine))
            })
        };
        split(asks, destination, |destination, asks| match destination {
            Destination::Engine(Same(engine)) => engine.refresh(asks),
            Destination::Unopened(Same(home)) => {
                let (home, asks) = (Arc::clone(home), asks.to_vec());
                Reply::later(async move {
                    match home.follow_cut_over().await {
                        Ok(()) => home.engine.refresh(&asks).await,
                        Err(error) => fail_all(asks.len(), &error),
                    }
                })
            }
        })
    }
}

/// The client may have checked the TTL before the server's own limits were known.
fn check_ttl(claim: &Claim, info: &EngineInfo) -> Result<()> {
    if (info.ttl_min..=info.ttl_max).contains(&claim.ttl) {
        return Ok(());
    }
    let [ttl, min, max] = [claim.ttl, info.ttl_min, info.ttl_max].map(format_duration);
    let message =
        format!("a TTL of {ttl} is outside what the engine `{}` offers; use {min} to {max}", info.engine);
    Err(Error::new(ErrorKind::InvalidInput, "lock", message))
}
