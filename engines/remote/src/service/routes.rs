//! The routes of a service that has a configuration file. The client applies their rules before it sends a claim.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::route::Route;
use leasehold_core::{Error, ErrorKind, Name, Pattern, Result};

use super::info::info_of;
use crate::{error, wire};

/// The routes, in the order in which they are matched. Each route has its own connections and limits (its own `Lane`), so that an
/// engine that hangs behind the service delays no other route.
pub(crate) struct Routes(Vec<(Pattern, Arc<Route>)>);

impl Routes {
    pub(crate) fn new(service: &wire::Info, costs: &[wire::Costs]) -> Result<Self> {
        let routes = service.routes.iter().enumerate().map(|(lane, described)| {
            let pattern = Pattern::new(&described.pattern)
                .map_err(|_| error::malformed("connect", "an invalid route pattern"))?;
            let costs =
                costs.get(lane).ok_or_else(|| error::malformed("connect", "a route without costs"))?;
            let info = info_of(&described.engine, *costs, service);
            let mut route = Route::new(pattern.as_str().into(), lane, info);
            route.connected = described.connected;
            route.sharded = described.sharded;
            route.ttl = described.ttl_ms.map(Duration::from_millis);
            route.max_ttl = described.max_ttl_ms.map(Duration::from_millis);
            route.fencing_required = described.fencing_required;
            Ok((pattern, Arc::new(route)))
        });
        routes.collect::<Result<_>>().map(Self)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Route> {
        self.0.iter().map(|(_, route)| &**route)
    }

    pub(crate) fn find(&self, name: &Name) -> Result<&Arc<Route>> {
        let found = self.0.iter().find(|(pattern, _)| pattern.matches(name.primary()));
        found.map(|(_, route)| route).ok_or_else(|| {
            let patterns = self.iter().map(|route| &*route.pattern).collect::<Vec<_>>().join("`, `");
            let message = format!(
                "no route of the lock service matches `{name}`; use a name that matches one of `{patterns}`"
            );
            Error::new(ErrorKind::InvalidInput, "route", message)
        })
    }
}
