//! The locks for code without async. Every call blocks the calling thread.
//!
//! A blocking [`Client`] has its own runtime with one background thread, which renews its locks. Do not use it inside
//! an async runtime, where blocking calls panic. Dropping a guard there is safe, and releases the lock.
//!
//! ```
//! use leasehold::blocking;
//! # fn main() -> leasehold::Result<()> {
//! let locks = blocking::connect("memory:")?;
//! let guard = locks.mutex("inventory/42")?.lock()?;
//! println!("held with token {}", guard.token());
//! guard.release()?;
//! # Ok(()) }
//! ```

mod election;
mod hierarchy;
mod job;
mod pool;
mod reservation;
#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use leasehold_core as core;
use leasehold_core::kit::thread;
use leasehold_core::{Error, ErrorKind, Lease, Result};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

pub use election::*;
pub use hierarchy::{Hierarchy, Node};
pub use job::Job;
pub use pool::{Pool, PoolGuard};
pub use reservation::Reservation;

/// Connects to the engine of this URL; see [`leasehold::connect`](crate::connect()).
///
/// # Errors
/// The same as for the async API.
pub fn connect(url: &str) -> Result<Client> {
    connect_with(crate::connect(url))
}

/// Connects with the options of a builder from [`leasehold::connect`](crate::connect()).
///
/// # Errors
/// As [`leasehold::connect`](crate::connect()).
pub fn connect_with(connect: crate::Connect) -> Result<Client> {
    // A multi-threaded runtime would panic if its worker cannot start.
    let runtime = leasehold_core::system::runtime(&mut tokio::runtime::Builder::new_current_thread())
        .map_err(|e| {
            Error::new(ErrorKind::Unexpected, "connect", format!("the runtime did not start: {e}"))
                .with_source(e)
        })?;
    let client = runtime.block_on(connect.into_future())?;
    let (handle, background_client, (stop, stopped)) =
        (runtime.handle().clone(), client.clone(), oneshot::channel());
    let run = move || {
        runtime.block_on(async {
            let _ = stopped.await;
            // Unconfirmed claims expire with their TTL.
            drop(background_client.shutdown(SHUTDOWN_TIMEOUT).await);
        });
    };
    let thread = thread::spawn("leasehold", run).map_err(|cause| thread::not_started("connect", cause))?;
    let runtime =
        Arc::new(Background { runtime: handle, thread: Some((stop, thread)), pid: std::process::id() });
    Ok(Client { client, runtime })
}

/// How long dropping the last handle waits for the engine to confirm all releases.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// The background runtime. It stops when the last client, lock or guard is dropped, after their releases.
#[derive(Debug)]
struct Background {
    runtime: Handle,
    /// The thread that drives the runtime, and the sender that stops it when dropped. `None` only during `drop`.
    thread: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
    /// The process in which the thread runs. A forked child does not have the thread.
    pid: u32,
}

impl Background {
    fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let Some((stop, thread)) = self.thread.take() else { return };
        if self.pid != std::process::id() {
            // In a forked child the thread does not exist, and waking it would write to the parent's event descriptor.
            return std::mem::forget((stop, thread));
        }
        drop(stop);
        drop(thread.join());
    }
}

/// A client whose calls block. Clones are cheap and share one connection and one background thread.
#[derive(Clone, Debug)]
pub struct Client {
    client: core::Client,
    runtime: Arc<Background>,
}

impl Client {
    /// A mutex; see [`leasehold::Client::mutex`](core::Client::mutex).
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn mutex(&self, name: &str) -> Result<Mutex> {
        Ok(Mutex { lock: self.client.mutex(name)?, runtime: Arc::clone(&self.runtime) })
    }

    /// A reader/writer lock; see [`leasehold::Client::rwlock`](core::Client::rwlock).
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn rwlock(&self, name: &str) -> Result<RwLock> {
        Ok(RwLock { lock: self.client.rwlock(name)?, runtime: Arc::clone(&self.runtime) })
    }

    /// A semaphore; see [`leasehold::Client::semaphore`](core::Client::semaphore).
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn semaphore(&self, name: &str, permits: u32) -> Result<Semaphore> {
        Ok(Semaphore { lock: self.client.semaphore(name, permits)?, runtime: Arc::clone(&self.runtime) })
    }

    /// Several mutexes at once; see [`leasehold::Client::all`](core::Client::all).
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn all<N: AsRef<str>>(&self, names: impl IntoIterator<Item = N>) -> Result<All> {
        Ok(All { lock: self.client.all(names)?, runtime: Arc::clone(&self.runtime) })
    }

    /// What the engine can do and what it guarantees.
    pub fn info(&self) -> &core::EngineInfo {
        self.client.info()
    }

    /// The route of this name; see [`leasehold::Client::route`](core::Client::route).
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn route(&self, name: &core::Name) -> Result<Option<Arc<core::route::Route>>> {
        self.client.route(name)
    }

    /// Connects to the engines of this name's route; see [`leasehold::Client::connect_route`](core::Client::connect_route).
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn connect_route(&self, name: &core::Name) -> Result<Option<Arc<core::route::Route>>> {
        self.runtime.block_on(self.client.connect_route(name))
    }

    /// Lists the holders and waiters of the locks that match `query`.
    ///
    /// # Errors
    /// The engine's error.
    pub fn inspect(&self, query: core::Query) -> Result<core::Page> {
        self.runtime.block_on(self.client.inspect(query))
    }

    /// Like [`inspect`](Self::inspect), for a listing of several pages. Pass the same handle for all its pages.
    ///
    /// # Errors
    /// The engine's error.
    pub fn inspect_with(&self, query: core::Query, handle: &core::ListingHandle) -> Result<core::Page> {
        self.runtime.block_on(self.client.inspect_with(query, handle))
    }

    /// Closes the client, and releases the locks of its guards; see [`leasehold::Client::shutdown`](core::Client::shutdown).
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn shutdown(&self, timeout: Duration) -> Result<()> {
        self.runtime.block_on(self.client.shutdown(timeout))
    }

    /// Waits until the client holds no lock, and then closes it; see
    /// [`leasehold::Client::shutdown_when_idle`](core::Client::shutdown_when_idle).
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn shutdown_when_idle(&self, timeout: Duration) -> Result<()> {
        self.runtime.block_on(self.client.shutdown_when_idle(timeout))
    }
}

/// The option setters, which delegate to the async lock.
macro_rules! terms {
    () => {
        /// Sets how long the hold lasts after each renewal.
        #[must_use]
        pub fn ttl(self, ttl: Duration) -> Self {
            Self { lock: self.lock.ttl(ttl), ..self }
        }

        /// Keeps the lock taken for at least this long, even if it is released or the process dies earlier.
        #[must_use]
        pub fn at_least(self, span: Duration) -> Self {
            Self { lock: self.lock.at_least(span), ..self }
        }

        /// Ends the hold this long after it began.
        #[must_use]
        pub fn at_most(self, span: Duration) -> Self {
            Self { lock: self.lock.at_most(span), ..self }
        }

        /// Sets text that `inspect` shows beside the owner; at most 1,024 bytes.
        #[must_use]
        pub fn payload(self, payload: &str) -> Self {
            Self { lock: self.lock.payload(payload), ..self }
        }

        /// Declares that the storage checks this lock's token, as a route with mandatory fencing requires.
        #[must_use]
        pub fn fenced(self) -> Self {
            Self { lock: self.lock.fenced(), ..self }
        }

        /// Lets a call exceed its timeout to take over from a crashed holder; see
        /// [`Mutex::take_over_dead`](crate::Mutex::take_over_dead).
        #[must_use]
        pub fn take_over_dead(self) -> Self {
            Self { lock: self.lock.take_over_dead(), ..self }
        }
    };
}

/// Defines a guard type that wraps the async guard and its runtime.
macro_rules! guard {
    ($(#[$doc:meta])* $name:ident is a $target:ty) => {
        $(#[$doc])*
        #[must_use = "it is released as soon as it is dropped"]
        pub struct $name {
            guard: core::$name,
            runtime: Arc<Background>,
        }

        impl $name {
            /// Releases the lock and waits for the engine to confirm it.
            ///
            /// # Errors
            /// [`Lost`](crate::ErrorKind::Lost) if the hold had already ended or the engine finds it missing; otherwise
            /// the engine's error.
            pub fn release(self) -> Result<()> {
                self.runtime.block_on(self.guard.release())
            }

            /// Blocks until the hold is over.
            pub fn wait_lost(&self) {
                self.runtime.block_on(self.guard.lost());
            }
        }

        impl Deref for $name {
            type Target = $target;

            fn deref(&self) -> &Self::Target {
                &self.guard
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.guard.fmt(f)
            }
        }
    };
}

guard! {
    /// A held mutex or node, or read or write access to a reader/writer lock. Released in the background when dropped.
    Guard is a Lease
}
guard! {
    /// Held permits of a semaphore. Released in the background when dropped.
    Permit is a Lease
}
guard! {
    /// Mutexes that are held together. Released in the background when dropped.
    Guards is a core::Guards
}

/// A lock with one holder at a time; see [`leasehold::Mutex`](core::Mutex).
#[derive(Clone, Debug)]
pub struct Mutex {
    lock: core::Mutex,
    runtime: Arc<Background>,
}

/// A lock for many readers or one writer; see [`leasehold::RwLock`](core::RwLock).
#[derive(Clone, Debug)]
pub struct RwLock {
    lock: core::RwLock,
    runtime: Arc<Background>,
}

/// A lock with a fixed number of permits; see [`leasehold::Semaphore`](core::Semaphore).
#[derive(Clone, Debug)]
pub struct Semaphore {
    lock: core::Semaphore,
    runtime: Arc<Background>,
}

/// Mutexes that are held together or not at all.
#[derive(Clone, Debug)]
pub struct All {
    lock: core::All,
    runtime: Arc<Background>,
}

/// Defines the forms of an acquisition: waiting, trying, and waiting with a timeout.
macro_rules! acquire {
    ($guard:ident: $now:ident / $try:ident / $within:ident ($($arg:ident: $of:ty),*)) => {
        /// Blocks until the lock is acquired.
        ///
        /// # Errors
        /// As the async method of the same name.
        pub fn $now(&self, $($arg: $of),*) -> Result<$guard> {
            let guard = self.runtime.block_on(self.lock.$now($($arg),*))?;
            Ok($guard { guard, runtime: Arc::clone(&self.runtime) })
        }

        /// Acquires the lock without waiting. Fails as `Busy` if it is taken.
        ///
        /// # Errors
        /// As the async method of the same name.
        pub fn $try(&self, $($arg: $of),*) -> Result<$guard> {
            self.$within($($arg,)* Duration::ZERO)
        }

        /// Blocks for at most `span`. Fails as `Busy` if the lock is still taken.
        ///
        /// # Errors
        /// As the async method of the same name.
        pub fn $within(&self, $($arg: $of,)* span: Duration) -> Result<$guard> {
            let guard = self.runtime.block_on(self.lock.$within($($arg,)* span))?;
            Ok($guard { guard, runtime: Arc::clone(&self.runtime) })
        }
    };
}

/// Defines `$run` over `$within`. The work receives these values of the guard.
macro_rules! run_within {
    ($run:ident / $within:ident, |$guard:ident| $($value:expr => $type:ty),+) => {
        /// Waits at most `span` for the lock, runs `work` and releases the lock. A thread cannot be cancelled, so `work` should check
        /// [`Lease::is_valid`] between its steps.
        ///
        /// # Errors
        /// As the async method of the same name.
        pub fn $run<T, E: From<core::Error>>(&self, span: Duration, work: impl FnOnce($($type),+) -> Result<T, E>) -> Result<T, E> {
            let $guard = self.$within(span)?;
            $guard.begin_work()?;
            match (work($($value),+), $guard.release()) {
                (Ok(_), Err(lost)) if lost.kind() == core::ErrorKind::Lost => {
                    Err(lost.with_outcome(core::Outcome::Applied).with("work", "finished").into())
                }
                (output, _) => output,
            }
        }
    };
}

/// Defines the method `name`.
macro_rules! name {
    () => {
        /// The lock's name.
        pub fn name(&self) -> &core::Name {
            self.lock.name()
        }
    };
}

use {acquire, guard, name, run_within, terms};

impl core::AsHold for Guard {
    fn as_hold(&self) -> (&core::Lease, core::Mode) {
        self.guard.as_hold()
    }
}

impl Guard {
    /// Runs `work` and releases the lock.
    fn run<T>(self, work: impl FnOnce(&Lease) -> T) -> Result<T> {
        self.begin_work()?;
        let out = work(&self);
        match self.release() {
            Err(error) if error.kind() == ErrorKind::Lost => Err(error),
            // The work ran under the lock. An unconfirmed release is retried in the background.
            _ => Ok(out),
        }
    }
}

impl Mutex {
    terms!();
    name!();
    acquire!(Guard: lock / try_lock / lock_within());
    run_within!(run_within / lock_within, |guard| &guard => &Lease);

    /// Acquires the lock, runs `work` and releases the lock. A thread cannot be cancelled, so `work` should check
    /// [`Lease::is_valid`] between its steps.
    ///
    /// # Errors
    /// As [`lock`](Self::lock), and [`ErrorKind::Lost`] if the hold was over before the work was done.
    pub fn run<T>(&self, work: impl FnOnce(&Lease) -> T) -> Result<T> {
        self.lock()?.run(work)
    }
}

impl RwLock {
    terms!();
    name!();
    acquire!(Guard: read / try_read / read_within());
    run_within!(run_read_within / read_within, |guard| &guard => &Lease);
    acquire!(Guard: write / try_write / write_within());
    run_within!(run_write_within / write_within, |guard| &guard => &Lease);

    /// Lets readers share one claim for up to `bound`; see [`leasehold::RwLock::cached`](core::RwLock::cached).
    #[must_use]
    pub fn cached(self, bound: Duration) -> Self {
        Self { lock: self.lock.cached(bound), ..self }
    }
}

impl Semaphore {
    terms!();
    name!();
    acquire!(Permit: acquire / try_acquire / acquire_within());
    run_within!(run_within / acquire_within, |guard| &guard => &Lease);
    acquire!(Permit: acquire_many / try_acquire_many / acquire_many_within(permits: u32));
}

impl All {
    terms!();
    acquire!(Guards: lock / try_lock / lock_within());
    run_within!(run_within / lock_within, |guard| &guard.iter().map(|guard| Lease::clone(guard)).collect::<Vec<_>>() => &[Lease]);
}
