//! The client's support for an engine that routes names to other engines. Each [lane](crate::route::Lane) has its own inner
//! client, with its own claims, limits and driver.

use std::sync::Arc;

use crate::client::Client;
use crate::engine::Lifeline;
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;
use crate::route::Route;

impl Client {
    /// The route of this name, with its engine's features and guarantees; `None` if the client has only one engine, which
    /// [`info`](Self::info) describes. It does no I/O.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) if no route matches the name.
    pub fn route(&self, name: &Name) -> Result<Option<Arc<Route>>> {
        self.engine().router().map(|router| router.route(name)).transpose()
    }

    /// Like [`route`](Self::route), but first connects to the route's engines, as the first lock there would. The result then has
    /// the servers' own limits and [warnings](crate::EngineInfo::warnings).
    ///
    /// # Errors
    /// The errors of [`route`](Self::route), the engine's error, or an error that says why the route must not use that
    /// engine.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn connect_route(&self, name: &Name) -> Result<Option<Arc<Route>>> {
        let Some(router) = self.engine().router() else { return Ok(None) };
        let _request = self.shared().request("connect")?;
        let connected = self.call("connect", router.connect(name)).await;
        if let (Ok(route), Ok(lane)) = (&connected, self.lane(name)) {
            lane.shared().report_warnings(&route.info);
        }
        connected.map(Some).inspect_err(|error| {
            let lanes = router.lanes();
            if let Some(lane) = router.route(name).ok().and_then(|route| lanes.get(route.lane)) {
                self.shared()
                    .observers
                    .iter()
                    .for_each(|observer| observer.connect_failed(&lane.name, error));
            }
        })
    }

    /// The [lifelines](crate::Engine::lifeline) of all connected engines.
    pub fn lifelines(&self) -> Vec<Lifeline<'_>> {
        let engine = self.engine();
        engine.router().map_or_else(|| engine.lifeline().into_iter().collect(), |router| router.lifelines())
    }

    /// The client that owns the claims on this name: the inner client for the name's engine, or `self` if there are no routes.
    pub(crate) fn lane(&self, name: &Name) -> Result<&Self> {
        if self.handle.lanes.is_empty() {
            return Ok(self);
        }
        self.route(name)?.and_then(|route| self.handle.lanes.get(route.lane)).ok_or_else(|| {
            Error::new(
                ErrorKind::Unexpected,
                "lock",
                "the engine routed a name to a lane that it did not declare",
            )
        })
    }

    /// This client, followed by its lanes, which are the inner clients for the engines behind a router.
    pub(super) fn with_lanes(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.handle.lanes)
    }
}
