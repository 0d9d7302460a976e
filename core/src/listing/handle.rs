//! What an engine remembers between the pages of one listing.

use std::any::Any;
use std::cell::Cell;
use std::fmt;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, Weak};

use crate::sync::Unpoisoned;

const INCOMPLETE: &str = "this listing may be incomplete, because the Redis Cluster is moving keys between its nodes; list again \
                          when `redis-cli --cluster check` shows no open slots";

/// The key under which a handle records that its listing was reported as incomplete.
static REPORTED: LazyLock<Arc<()>> = LazyLock::new(Arc::default);

tokio::task_local! {
    /// This is not a field of the handle, because wrappers and the service may read a page without the caller's handle.
    static IS_INCOMPLETE: Cell<bool>;
}

/// Connects the pages of one listing, so that an engine that must scan its server to find any lock does so only once.
///
/// Create a new handle for each listing, and pass it with every page to [`inspect_with`](crate::Client::inspect_with). The
/// listing contains every lock that is held from before its first page until after its last. It may lack a lock that was taken
/// after the first page, and a later page may show a lock as it was when the listing began. If a Redis Cluster keeps moving slots,
/// the listing may lack any lock, and causes a [warning](crate::warnings).
///
/// The handle keeps at most 32 MiB for each server, and frees that memory when its last clone is dropped.
///
/// ```
/// use leasehold_core::{Client, ListingHandle, Name, Query, Result};
///
/// async fn names(client: &Client, prefix: &str) -> Result<Vec<Name>> {
///     let (handle, mut names) = (ListingHandle::new(), Vec::new());
///     let mut query = Query { prefix: prefix.into(), after: None, limit: 1000 };
///     loop {
///         let page = client.inspect_with(query.clone(), &handle).await?;
///         names.extend(page.queues.into_iter().map(|queue| queue.name));
///         // A page can be short or empty without being the last.
///         let Some(next) = page.next else { return Ok(names) };
///         query.after = Some(next);
///     }
/// }
/// ```
#[derive(Clone, Default)]
pub struct ListingHandle(Arc<Mutex<Vec<Entry>>>);

/// What one engine has kept. Routes and Redlock pass one handle to several engines.
struct Entry {
    /// Identifies the engine. The weak reference keeps the address from being reused for another engine.
    engine: Weak<dyn Any + Send + Sync>,
    value: Arc<dyn Any + Send + Sync>,
    bytes: usize,
}

impl Entry {
    fn belongs_to<E>(&self, engine: &Arc<E>) -> bool {
        std::ptr::addr_eq(self.engine.as_ptr(), Arc::as_ptr(engine))
    }
}

impl ListingHandle {
    /// A handle for a new listing.
    pub fn new() -> Self {
        Self::default()
    }

    /// The value that `engine` has kept for this listing.
    #[doc(hidden)]
    pub fn recall<E, T: Any + Send + Sync>(&self, engine: &Arc<E>) -> Option<Arc<T>> {
        let value = Arc::clone(&self.entries().iter().find(|entry| entry.belongs_to(engine))?.value);
        value.downcast().ok()
    }

    /// Keeps a value of about `bytes` for `engine`, in place of its previous one.
    #[doc(hidden)]
    pub fn keep<E: Any + Send + Sync>(&self, engine: &Arc<E>, value: impl Any + Send + Sync, bytes: usize) {
        let mut entries = self.entries();
        entries.retain(|entry| !entry.belongs_to(engine));
        entries.push(Entry { engine: Arc::<E>::downgrade(engine), value: Arc::new(value), bytes });
    }

    /// About how much memory the kept values take.
    #[doc(hidden)]
    pub fn bytes(&self) -> usize {
        self.entries().iter().map(|entry| entry.bytes).sum()
    }

    /// Reports that this listing may lack a lock or record that has existed throughout: to [`watch`](Self::watch), or else by one
    /// warning for each listing. The engine must call it in the task that awaits the page.
    #[doc(hidden)]
    pub fn report_incomplete(&self) {
        if IS_INCOMPLETE.try_with(|flag| flag.set(true)).is_err() && !self.is_incomplete() {
            crate::warnings::emit(&INCOMPLETE);
        }
        self.keep(&REPORTED, (), 0);
    }

    /// Whether any page so far was reported as incomplete through this handle.
    #[doc(hidden)]
    pub fn is_incomplete(&self) -> bool {
        self.recall::<_, ()>(&REPORTED).is_some()
    }

    /// Awaits pages, and also returns whether an engine has reported one of them as [incomplete](Self::report_incomplete).
    ///
    /// # Cancel safety
    /// As `pages`.
    #[doc(hidden)]
    pub async fn watch<T>(pages: impl Future<Output = T>) -> (T, bool) {
        IS_INCOMPLETE.scope(Cell::new(false), async { (pages.await, IS_INCOMPLETE.with(Cell::get)) }).await
    }

    fn entries(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.0.lock().unpoisoned()
    }
}

impl fmt::Debug for ListingHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ListingHandle").field("bytes", &self.bytes()).finish()
    }
}
