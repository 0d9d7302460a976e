//! What a client needs from an engine that routes each lock name to one of several other engines.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::engine::{Engine, EngineInfo, Guarantee, Lifeline};
use crate::error::Result;
use crate::name::Name;
use crate::util::Work;

/// The routing side of an engine; see [`Engine::router`].
pub trait Router: Send + Sync {
    /// The route of this name. It does no I/O.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) if no route matches the name.
    fn route(&self, name: &Name) -> Result<Arc<Route>>;

    /// Connects to the engines of this name's route and checks them. Returns the route with the features and guarantees
    /// that they reported.
    fn connect(&self, name: &Name) -> Work<Result<Arc<Route>>>;

    /// Connects to the engines of all routes and checks them, so that [`routes`](Self::routes) shows their actual
    /// features and guarantees. It tries every route, and then returns the first error.
    fn connect_all(&self) -> Work<Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Tells the router that a caller with this timeout is about to `join`. A router that waits for engines other than the lock's own
    /// must stop early enough for that call to succeed. It does no I/O.
    fn note_timeout(&self, _timeout: Duration) {}

    /// Requires these guarantees of every route from now on. An engine that is not connected yet is checked when it is.
    ///
    /// # Errors
    /// [`Unsupported`](crate::ErrorKind::Unsupported) if a connected engine lacks one.
    fn require(&self, guarantees: &[Guarantee]) -> Result<()>;

    /// Releases the claims that the router holds for itself. [`Client::shutdown`](crate::Client::shutdown) awaits it.
    fn close(&self) -> Work<()>;

    /// The lanes that [`Route::lane`] indexes. They never change.
    fn lanes(&self) -> Vec<Lane>;

    /// One route for each pattern, in the order of matching, with the features that all of the pattern's engines have in
    /// common. The lock service passes these on to its clients.
    fn routes(&self) -> Vec<Route> {
        Vec::new()
    }

    /// The configured engines, in the order of their names.
    fn tiers(&self) -> Vec<Tier>;

    /// The [lifelines](Engine::lifeline) of the engines that are connected.
    fn lifelines(&self) -> Vec<Lifeline<'_>>;
}

/// Where one lock name lives, and the rules that apply to it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Route {
    /// The pattern that matched the name.
    pub pattern: Arc<str>,
    /// The index of the name's [`Lane`].
    pub lane: usize,
    /// Whether the pattern's names are spread over several engines, whose tokens are not comparable.
    pub sharded: bool,
    /// The engine's features and guarantees. Before the first connection they are the defaults for its URL scheme.
    pub info: EngineInfo,
    /// Whether `info` comes from the servers.
    pub connected: bool,
    /// The TTL of locks that do not set their own.
    pub ttl: Option<Duration>,
    /// The longest TTL that a lock may set.
    pub max_ttl: Option<Duration>,
    /// Whether a lock must be declared [`fenced`](crate::Mutex::fenced).
    pub fencing_required: bool,
}

impl Route {
    /// A route without rules of its own.
    pub const fn new(pattern: Arc<str>, lane: usize, info: EngineInfo) -> Self {
        Self {
            pattern,
            lane,
            sharded: false,
            info,
            connected: false,
            ttl: None,
            max_ttl: None,
            fencing_required: false,
        }
    }
}

/// A group of names that depend on the same servers. A client batches and limits the requests of each lane separately, so a
/// server that hangs delays no other lane.
#[derive(Clone, Debug)]
pub struct Lane {
    /// The lane's name, for logs and metrics.
    pub name: Arc<str>,
    /// The defaults of its engine.
    pub info: EngineInfo,
}

/// One configured engine of a router.
#[derive(Clone)]
pub struct Tier {
    /// Its name in the configuration.
    pub name: Arc<str>,
    /// The engine, for [`inspect`](Engine::inspect) and [`examine`](Engine::examine). It connects at its first request. Claims
    /// that are sent to it bypass the routes.
    pub engine: Arc<dyn Engine>,
}

impl fmt::Debug for Tier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tier").field(&self.name).finish()
    }
}
