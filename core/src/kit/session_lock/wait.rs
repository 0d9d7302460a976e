//! Blocking waits in the server, and the pool of sessions for them. A blocked session can send no other request, so it must
//! hold no lock while it waits. A lock that it acquires stays on that session until it is released.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::lock_table::{Command, HeldLock, PendingWait};
use super::{CLOSE_UNUSED_AFTER, Server, Session, Sessions, Waited};
use crate::sync::Unpoisoned;
use crate::{Moment, Result, Token};

/// The interval at which a waiter polls if no waiting session is available.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The delay before a failed wait is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The sessions that are used for blocking waits. Each takes one of `permits` while it waits for a key or holds one.
pub(super) struct Pool<L> {
    permits: Arc<Semaphore>,
    /// Unused sessions, each with the time at which to close it.
    idle: Mutex<Vec<(Arc<L>, Moment)>>,
}

impl<L: Session> Pool<L> {
    pub(super) fn new(size: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(size)), idle: Mutex::default() }
    }

    /// Stores a session that holds no lock, for reuse before `until`.
    fn put(&self, session: Arc<L>, permit: OwnedSemaphorePermit, until: Moment) {
        self.idle.lock().unpoisoned().push((session, until));
        drop(permit);
    }

    /// Closes the sessions that have been unused for too long. Returns when the next one is due.
    pub(super) fn close_idle(&self, now: Moment) -> Moment {
        let mut idle = self.idle.lock().unpoisoned();
        let over: Vec<_> = idle.extract_if(.., |(_, until)| *until <= now).collect();
        let next = idle.iter().map(|(_, until)| *until).min().unwrap_or(Moment::NEVER);
        drop(idle);
        for (session, _) in over {
            session.give_up();
        }
        next
    }

    /// Takes an unused session. It skips those past the server's idle timeout, because some drivers do not notice that
    /// an idle connection was closed.
    fn take(&self, now: Moment) -> Option<Arc<L>> {
        let mut idle = self.idle.lock().unpoisoned();
        std::iter::from_fn(|| idle.pop())
            .map(|(session, _)| session)
            .find(|session| !session.left(now).is_zero())
    }
}

/// The result of one attempt to acquire a key.
enum Attempt<S: Server> {
    Acquired(HeldLock<S::Session>, Token),
    Busy,
    /// No claim needs the key any more.
    Cancelled,
}

impl<S: Server> Sessions<S> {
    /// Waits for a key until it is acquired or no claim needs it.
    pub(super) async fn wait_for_key(self: &Arc<Self>, key: S::Key, pending: Arc<PendingWait>) {
        let next = loop {
            if self.closed.load(Ordering::Acquire) {
                return;
            }
            // A failed attempt may have consumed the cancellation signal, so check the table too.
            if !self.table().is_wanted(&key, &pending) {
                break self.abandon(key);
            }
            let pause = match self.attempt_wait(&key, &pending).await {
                Ok(Attempt::Acquired(lock, token)) => {
                    let caught = self.table().caught(&key, &pending, (lock, token), self.now());
                    match caught {
                        Ok(Some((id, hint))) => {
                            self.inbox.deliver(id, hint);
                            break self.table().next(&key);
                        }
                        Ok(None) => break self.table().next(&key),
                        Err(lock) => {
                            drop(self.unlock(key.clone(), lock).await);
                            break self.abandon(key);
                        }
                    }
                }
                Ok(Attempt::Cancelled) => break self.abandon(key),
                Ok(Attempt::Busy) => POLL_INTERVAL,
                Err(_) => RETRY_DELAY,
            };
            let clock = &self.server.env().clock;
            let full = self.pool.permits.available_permits() == 0;
            let over = tokio::select! {
                () = pending.over.notified() => true,
                () = clock.sleep_until(clock.now() + pause) => false,
                // A waiting session has become available.
                Ok(_) = self.pool.permits.acquire(), if full => false,
            };
            if over {
                break self.abandon(key);
            }
        };
        self.spawn_command(next);
    }

    fn abandon(&self, key: S::Key) -> Option<Command<S::Key, S::Session>> {
        let mut table = self.table();
        table.abandoned(&key);
        table.next(&key)
    }

    /// Reuses or opens a waiting session. Returns `None` if all are in use or connecting fails.
    async fn waiting_session(self: &Arc<Self>) -> Option<(Arc<S::Session>, OwnedSemaphorePermit)> {
        let permit = Arc::clone(&self.pool.permits).try_acquire_owned().ok()?;
        let session = match self.pool.take(self.now()) {
            Some(session) => session,
            None => self.open().await.inspect_err(|why| self.server.report_no_session(why)).ok()?,
        };
        Some((session, permit))
    }

    /// Returns a waiting session that holds nothing to the pool.
    pub(super) fn put_back(&self, session: Arc<S::Session>, permit: OwnedSemaphorePermit) {
        let until = self.now() + CLOSE_UNUSED_AFTER;
        self.pool.put(session, permit, until);
        self.schedule_maintenance(until);
    }

    /// Detects that the reply to a blocking wait was lost, on a connection that a proxy keeps open. Polls the server
    /// until it reports that `session` is no longer waiting, allows one more request timeout for the reply, and then
    /// resolves.
    async fn detect_lost_reply(self: &Arc<Self>, session: &Arc<S::Session>, key: &S::Key) {
        let pause = || self.server.in_time(std::future::pending::<()>());
        loop {
            pause().await;
            let (sessions, session, key) = (Arc::clone(self), Arc::clone(session), key.clone());
            let asked = move |main: Arc<S::Session>| async move {
                sessions.server.waits(&main, &session, &key).await
            };
            if matches!(self.on_main(asked).await, Some(Ok(false))) {
                break;
            }
        }
        pause().await;
    }

    async fn attempt_wait(self: &Arc<Self>, key: &S::Key, pending: &PendingWait) -> Result<Attempt<S>> {
        let Some((session, permit)) = self.waiting_session().await else {
            let main = self.main(self.longest_ttl()).await?;
            let token = self.server.exchange(&main, None, Some((key.clone(), pending.shared))).await?;
            return Ok(match token {
                Some(token) => {
                    Attempt::Acquired(HeldLock { link: main, shared: pending.shared, seat: None }, token)
                }
                None => Attempt::Busy,
            });
        };
        self.server.keep(&session, self.longest_ttl()).await?;
        let waited = tokio::select! {
            biased;
            waited = S::wait(self, &session, key.clone(), pending) => waited?,
            () = self.detect_lost_reply(&session, key) => {
                // Close the session, because it may have acquired the key. The server frees the key after the idle
                // timeout at the latest.
                session.give_up();
                Waited::Missed
            }
        };
        match waited {
            Waited::Had => {}
            Waited::Over => {
                if !session.is_over() {
                    self.put_back(session, permit);
                }
                return Ok(Attempt::Cancelled);
            }
            Waited::Missed => return Ok(Attempt::Busy),
        }
        // The server's idle timer started at the grant, whose reply may have been delayed by an unknown time. The token
        // request restarts the timer, so the lease can be counted from when that request is sent.
        match self.server.draw(&session).await {
            Ok(Some(token)) => Ok(Attempt::Acquired(
                HeldLock { link: session, shared: pending.shared, seat: Some(permit) },
                token,
            )),
            // A key without a token is unusable. Closing the session releases it.
            Ok(None) => {
                session.give_up();
                Ok(Attempt::Busy)
            }
            Err(error) => {
                session.give_up();
                Err(error)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A session with this idle timeout, last used at boot.
    struct IdleSession(Duration);

    impl Session for IdleSession {
        fn is_over(&self) -> bool {
            false
        }

        fn heard(&self) -> Moment {
            Moment::BOOT
        }

        fn kept(&self) -> Duration {
            self.0
        }

        fn give_up(&self) {}
    }

    #[test]
    fn the_pool_skips_sessions_past_their_idle_timeout() {
        let pool = Pool::new(4);
        for seconds in [20, 30, 10, 10] {
            let permit = Arc::clone(&pool.permits).try_acquire_owned().unwrap();
            pool.put(Arc::new(IdleSession(Duration::from_secs(seconds))), permit, Moment::NEVER);
        }
        let take = |seconds| {
            pool.take(Moment::BOOT + Duration::from_secs(seconds)).map(|session| session.0.as_secs())
        };
        assert_eq!((take(15), take(20)), (Some(30), None));
    }
}
