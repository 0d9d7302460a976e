//! What an engine remembers between the pages of one listing.

use std::any::Any;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use crate::sync::Unpoisoned;

/// Connects the pages of one listing, so that an engine that must scan its server to find any lock does so only once.
///
/// Create a new handle for each listing, and pass it with every page to [`inspect_with`](crate::Client::inspect_with). The
/// listing contains every lock that is held from before its first page until after its last. It may lack a lock that was taken
/// after the first page, and a later page may show a lock as it was when the listing began. If the engine cannot promise
/// that much, the page says that it is [incomplete](crate::Page::incomplete), and the client gives a [warning](crate::warnings).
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
pub struct ListingHandle(Arc<Listing>);

#[derive(Default)]
struct Listing {
    entries: Mutex<Vec<Entry>>,
    has_warned: AtomicBool,
}

/// Warns if a page is [incomplete](crate::Page::incomplete), at most once for each listing.
pub fn warn_if_incomplete(why: Option<&str>, handle: Option<&ListingHandle>) {
    if let Some(why) = why
        && !handle.is_some_and(|handle| handle.0.has_warned.swap(true, Relaxed))
    {
        crate::warnings::emit(&format!("this listing may be incomplete, because {why}"));
    }
}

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

    fn entries(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.0.entries.lock().unpoisoned()
    }
}

impl fmt::Debug for ListingHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ListingHandle").field("bytes", &self.bytes()).finish()
    }
}
