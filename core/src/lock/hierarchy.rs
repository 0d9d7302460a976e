//! Hierarchical locks: an exclusive hold on a node, and shared holds on its ancestors.

use std::time::Duration;

use super::sequence::acquire_in_order;
use super::within::{busy, within};
use super::{Guard, Lease, Mode, granted, run_under, rwlock, terms, timeout};
use crate::client::{Client, Terms, Timeout};
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;

/// The most levels that a [`Node`] can be below its root.
pub const DEPTH_MAX: usize = 16;

/// A tree of locks under a declared root, with `/` between the levels of a name. The holder of a [`Node`] excludes every node
/// above and below it. Nodes in different branches do not contend.
///
/// All users of a tree must declare the same root. Plain locks are not part of the tree: a [`Mutex`](super::Mutex) on
/// `warehouse/eu` does not exclude the holder of `warehouse`.
///
/// ```
/// # async fn example(locks: leasehold_core::Client) -> leasehold_core::Result<()> {
/// let warehouse = locks.hierarchy("warehouse")?;
/// let eu = warehouse.node("warehouse/eu")?.lock().await?;
/// assert!(warehouse.node("warehouse/eu/berlin")?.try_lock().await.is_err());
/// assert!(warehouse.node("warehouse/us")?.try_lock().await.is_ok());
/// # eu.release().await }
/// ```
#[derive(Clone, Debug)]
pub struct Hierarchy {
    client: Client,
    root: Name,
}

/// The lock on one name of a [`Hierarchy`] and everything below it. It takes a shared hold on each ancestor, root first, and
/// then an exclusive hold on the name itself. Its guard is lost as soon as one of these holds is.
///
/// The options apply to every hold. A maximum hold (`at_most`) begins when all are acquired, and a minimum hold (`at_least`)
/// begins for each when it is acquired.
///
/// # Deadlock
/// Do not wait for a node while you hold another of the same tree. A caller that asks for their common ancestor in between
/// waits for your first node, and your second queues behind that caller. Lock the common ancestor instead, or use a timeout.
#[derive(Clone, Debug)]
pub struct Node {
    client: Client,
    /// The names above this node, root first.
    ancestors: Vec<Name>,
    name: Name,
    terms: Terms,
}

impl Client {
    /// Declares the root of a tree of locks. Nothing is sent until you lock a node.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) for a bad name (see [`Name::new`]), a root that ends with `/`, and a root that
    /// has no route or a sharded one.
    pub fn hierarchy(&self, root: &str) -> Result<Hierarchy> {
        let hierarchy = Hierarchy { client: self.clone(), root: Name::new(root)? };
        if root.ends_with('/') {
            return Err(invalid(format!("the root `{root}` ends with `/`; remove that slash")));
        }
        hierarchy.check_route(&hierarchy.root)?;
        Ok(hierarchy)
    }
}

impl Hierarchy {
    /// Returns a handle to the node with this full name: the root itself, or a name below it such as `warehouse/eu`.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) for a bad name, a name outside the root, an empty level, more than
    /// [`DEPTH_MAX`] levels below the root, and a name or ancestor whose route or engine is not the root's.
    pub fn node(&self, name: &str) -> Result<Node> {
        let name = Name::new(name)?;
        let ancestors = self.ancestors(name.as_str())?;
        ancestors.iter().chain([&name]).try_for_each(|name| self.check_route(name))?;
        Ok(Node { client: self.client.clone(), ancestors, name, terms: Terms::default() })
    }

    fn ancestors(&self, name: &str) -> Result<Vec<Name>> {
        let root = self.root.as_str();
        let below = name.strip_prefix(root).filter(|below| below.is_empty() || below.starts_with('/'));
        let Some(below) = below else {
            return Err(invalid(format!(
                "`{name}` is not under the root `{root}`; give the full name, which begins with `{root}/`"
            )));
        };
        if below.split('/').skip(1).any(str::is_empty) {
            return Err(invalid(format!("`{name}` has an empty level; remove the extra `/`")));
        }
        let depth = below.matches('/').count();
        if depth > DEPTH_MAX {
            return Err(invalid(format!(
                "`{name}` is {depth} levels below the root, and the limit is {DEPTH_MAX}; use fewer levels"
            )));
        }
        below.match_indices('/').map(|(at, _)| Name::new(&name[..root.len() + at])).collect()
    }

    /// Checks that this name is on the same engine and route as the root. The route must be the same because locks are moved
    /// between engines one route at a time.
    fn check_route(&self, name: &Name) -> Result<()> {
        let (Some(root), Some(route)) = (self.client.route(&self.root)?, self.client.route(name)?) else {
            return Ok(());
        };
        let why = if route.sharded {
            format!("the route `{}` of `{name}` is sharded", route.pattern)
        } else if route.pattern != root.pattern {
            format!("`{name}` has the route `{}` and the root has `{}`", route.pattern, root.pattern)
        } else if route.lane != root.lane {
            format!("the route `{}` sends `{name}` and the root to different engines", route.pattern)
        } else {
            return Ok(());
        };
        Err(invalid(format!(
            "a hierarchy must live on one engine, but {why}; give `{}` and all names below it one route with one engine",
            self.root
        )))
    }
}

impl Node {
    terms!();
    within!(lock_within: run_within, run_detached(lease: Lease));

    /// The lock's name.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// Waits until the node is held. If an ancestor's hold is lost meanwhile, starts again.
    ///
    /// # Errors
    /// As [`Mutex::lock`](super::Mutex::lock); [`Unsupported`](ErrorKind::Unsupported) if the engine has no read locks. The
    /// holds acquired so far are released.
    ///
    /// # Cancel safety
    /// Dropping the future releases the holds acquired so far. A future that is kept but not polled keeps them.
    pub async fn lock(&self) -> Result<Guard> {
        self.acquire(Timeout::Never).await.map(granted)
    }

    /// Acquires the node without waiting in a queue. Fails as `Busy` if it or a node above or below it is held or awaited.
    ///
    /// # Errors
    /// As [`lock`](Self::lock).
    ///
    /// # Cancel safety
    /// As [`lock`](Self::lock).
    pub async fn try_lock(&self) -> Result<Guard> {
        self.lock_within(Duration::ZERO).await
    }

    /// Waits for at most `span` in total. Fails as `Busy` on timeout.
    ///
    /// # Errors
    /// As [`Mutex::lock_within`](super::Mutex::lock_within).
    ///
    /// # Cancel safety
    /// As [`lock`](Self::lock).
    pub async fn lock_within(&self, span: Duration) -> Result<Guard> {
        self.acquire(timeout(span)).await?.ok_or_else(|| busy(self.name(), span))
    }

    /// Acquires the node, runs `work` and releases the node. The work is cancelled (dropped) as soon as one of the holds is lost.
    ///
    /// # Errors
    /// As [`Mutex::run`](super::Mutex::run).
    ///
    /// # Cancel safety
    /// Dropping the future cancels the work and releases the node in the background.
    pub async fn run<T, Fut>(&self, work: impl FnOnce(Lease) -> Fut) -> Result<T>
    where
        Fut: Future<Output = T>,
    {
        run_under(self.lock().await?, work).await
    }

    async fn acquire(&self, timeout: Timeout) -> Result<Option<Guard>> {
        let mut requests: Vec<_> =
            self.ancestors.iter().map(|name| rwlock::request(name, Mode::Shared, &self.terms)).collect();
        requests.push(rwlock::request(&self.name, Mode::Exclusive, &self.terms));
        let Some(mut held) = acquire_in_order(&self.client, &requests, timeout).await? else {
            return Ok(None);
        };
        Ok(held.pop().map(|node| Guard::sole(Mode::Exclusive, node.with_ancestors(held))))
    }
}

fn invalid(why: String) -> Error {
    Error::new(ErrorKind::InvalidInput, "hierarchy", why)
}
