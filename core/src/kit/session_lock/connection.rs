//! A session that connects on demand and reconnects after it is lost.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::{IDLE, Server, Session, Sessions};
use crate::{Error, ErrorKind, Moment, Outcome, Result};

/// For so long after a session could not be opened nobody tries again.
const PAUSE: Duration = Duration::from_millis(100);

/// Holds a session that is opened on first use and reopened after it is lost.
pub(super) struct LazyConnection<L> {
    current: Mutex<Option<Arc<L>>>,
    /// Held by whoever connects; when the last try failed, and why.
    connecting: tokio::sync::Mutex<Option<(Moment, Error)>>,
    /// When the session counts as idle, in nanoseconds.
    idle_at: AtomicU64,
}

impl<L> Default for LazyConnection<L> {
    fn default() -> Self {
        Self {
            current: Mutex::default(),
            connecting: tokio::sync::Mutex::default(),
            idle_at: AtomicU64::new(0),
        }
    }
}

impl<L: Session> LazyConnection<L> {
    fn current(&self) -> MutexGuard<'_, Option<Arc<L>>> {
        // Nothing in here panics half-way.
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The session, if there is one.
    pub(super) fn open(&self) -> Option<Arc<L>> {
        self.current().clone().filter(|link| !link.is_over())
    }

    /// The session; made if there is none.
    pub(super) async fn session<S>(&self, sessions: &Arc<Sessions<S>>) -> Result<Arc<L>>
    where
        S: Server<Session = L>,
    {
        if let Some(link) = self.open() {
            return Ok(link);
        }
        let mut failed = self.connecting.lock().await;
        // Somebody else may have done it, or tried to, in the meantime.
        if let Some(link) = self.open() {
            return Ok(link);
        }
        let now = sessions.now();
        if let Some((_, why)) = failed.as_ref().filter(|(when, _)| now < *when + PAUSE) {
            return Err(why.clone());
        }
        // Boxed, for it is much, and each request would be moved with it.
        match Box::pin(sessions.open()).await {
            Ok(link) => {
                *failed = None;
                *self.current() = Some(Arc::clone(&link));
                Ok(link)
            }
            Err(why) => {
                // Whatever it is, the request that wants the session has not been sent.
                let why = match why.kind() {
                    ErrorKind::Unexpected | ErrorKind::Unavailable => why.with_outcome(Outcome::NotApplied),
                    _ => why,
                };
                *failed = Some((sessions.now(), why.clone()));
                Err(why)
            }
        }
    }

    /// Sets the time for [`close_if_idle`](Self::close_if_idle).
    pub(super) fn close_at(&self, idle_at: Moment) {
        self.idle_at.store(idle_at.as_nanos(), Ordering::Release);
    }

    /// Closes the session if it is idle. Returns when to check again.
    pub(super) fn close_if_idle(&self, now: Moment) -> Moment {
        let idle_at = Moment::from_nanos(self.idle_at.load(Ordering::Acquire));
        let mut current = self.current();
        let Some(idle) = current.take_if(|link| idle_at <= now && Arc::strong_count(link) == 1) else {
            return match *current {
                None => Moment::NEVER,
                Some(_) if idle_at <= now => now + IDLE,
                Some(_) => idle_at,
            };
        };
        drop(current);
        idle.give_up();
        Moment::NEVER
    }

    /// Not used any more for what is asked from now on, unless it has answered what was asked since then.
    pub(super) fn retire(&self, since: Moment) {
        self.current().take_if(|link| link.heard() < since);
    }
}
