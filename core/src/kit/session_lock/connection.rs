//! A session that connects on demand and reconnects after it is lost.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::{CLOSE_UNUSED_AFTER, Server, Session, Sessions};
use crate::sync::Unpoisoned;
use crate::{Error, ErrorKind, Moment, Outcome, Result};

/// After a failure to connect, requests get the same error for this long.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// Holds a session that is opened on first use and reopened after it is lost.
pub(super) struct LazyConnection<L> {
    current: Mutex<Option<Arc<L>>>,
    /// Serializes attempts to connect, and stores the time and the error of the last failure.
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
        self.current.lock().unpoisoned()
    }

    /// The current session, unless it has ended.
    pub(super) fn open(&self) -> Option<Arc<L>> {
        self.current().clone().filter(|session| !session.is_over())
    }

    /// Returns the current session, or opens a new one.
    pub(super) async fn session<S>(&self, sessions: &Arc<Sessions<S>>) -> Result<Arc<L>>
    where
        S: Server<Session = L>,
    {
        if let Some(session) = self.open() {
            return Ok(session);
        }
        let mut failed = self.connecting.lock().await;
        // Another task may have connected while this one waited for the mutex.
        if let Some(session) = self.open() {
            return Ok(session);
        }
        let now = sessions.now();
        if let Some((_, why)) = failed.as_ref().filter(|(when, _)| now < *when + RECONNECT_DELAY) {
            return Err(why.clone());
        }
        // Boxed, because this large future would otherwise be part of every request's future.
        match Box::pin(sessions.open()).await {
            Ok(session) => {
                *failed = None;
                *self.current() = Some(Arc::clone(&session));
                Ok(session)
            }
            Err(why) => {
                // The caller's request was never sent, so its outcome is known.
                let why = match why.kind() {
                    ErrorKind::Unexpected | ErrorKind::Unavailable => why.with_outcome(Outcome::NotApplied),
                    _ => why,
                };
                *failed = Some((sessions.now(), why.clone()));
                Err(why)
            }
        }
    }

    /// Sets the time from which [`close_if_idle`](Self::close_if_idle) may close the session.
    pub(super) fn close_at(&self, idle_at: Moment) {
        self.idle_at.store(idle_at.as_nanos(), Ordering::Release);
    }

    /// Closes the session if it is idle. Returns when to check again.
    pub(super) fn close_if_idle(&self, now: Moment) -> Moment {
        let idle_at = Moment::from_nanos(self.idle_at.load(Ordering::Acquire));
        let mut current = self.current();
        let Some(idle) = current.take_if(|session| idle_at <= now && Arc::strong_count(session) == 1) else {
            return match *current {
                None => Moment::NEVER,
                Some(_) if idle_at <= now => now + CLOSE_UNUSED_AFTER,
                Some(_) => idle_at,
            };
        };
        drop(current);
        idle.give_up();
        Moment::NEVER
    }

    /// Replaces the session at its next use, unless it has answered a request sent at or after `since`.
    pub(super) fn retire(&self, since: Moment) {
        self.current().take_if(|session| session.heard() < since);
    }
}
