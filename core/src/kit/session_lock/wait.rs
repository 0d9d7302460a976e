//! Blocking waits in the server, and the pool of sessions for them. A blocked session can do nothing else, so it
//! holds no lock while it waits, and it keeps the lock that it acquires.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::lock_table::{Command, HeldLock, PendingWait};
use super::{IDLE, Server, Session, Sessions, Waited};
use crate::{Moment, Result, Token};

/// How often those look for whom no session is left to wait with.
const LOOK: Duration = Duration::from_millis(250);
/// The pause after a session that waited was lost.
const PAUSE: Duration = Duration::from_millis(100);

/// The sessions that wait, and hold what they have waited for.
pub(super) struct Pool<L> {
    seats: Arc<Semaphore>,
    /// Each with the time at which it is closed.
    idle: Mutex<Vec<(Arc<L>, Moment)>>,
}

impl<L: Session> Pool<L> {
    pub(super) fn new(size: usize) -> Self {
        Self { seats: Arc::new(Semaphore::new(size)), idle: Mutex::default() }
    }

    /// Keeps a session that holds nothing, at most `until` then.
    fn give(&self, link: Arc<L>, seat: OwnedSemaphorePermit, until: Moment) {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push((link, until));
        drop(seat);
    }

    /// Closes the sessions whose time is over. Returns when that of the next is.
    pub(super) fn close_idle(&self, now: Moment) -> Moment {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let over: Vec<_> = idle.extract_if(.., |(_, until)| *until <= now).collect();
        let next = idle.iter().map(|(_, until)| *until).min().unwrap_or(Moment::NEVER);
        drop(idle);
        for (link, _) in over {
            link.give_up();
        }
        next
    }

    /// One that the server has kept until now: not all notice at once when it ends them.
    fn take(&self, now: Moment) -> Option<Arc<L>> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        std::iter::from_fn(|| idle.pop()).map(|(link, _)| link).find(|link| !link.left(now).is_zero())
    }
}

/// How a try to get a key has ended.
enum Try<S: Server> {
    Caught(HeldLock<S::Session>, Token),
    Busy,
    /// Nobody needs it any more.
    Over,
}

impl<S: Server> Sessions<S> {
    /// Waits for a key until it is had or nobody needs it any more.
    pub(super) async fn pursue(self: &Arc<Self>, key: S::Key, pursuit: Arc<PendingWait>) {
        let next = loop {
            if self.closed.load(Ordering::Acquire) {
                return;
            }
            // Whoever is told that it is over is told once, and may have failed then.
            if !self.table().is_wanted(&key, &pursuit) {
                break self.abandon(key);
            }
            let pause = match self.try_catch(&key, &pursuit).await {
                Ok(Try::Caught(grip, token)) => {
                    let caught = self.table().caught(&key, &pursuit, (grip, token), self.now());
                    match caught {
                        Ok(Some((id, hint))) => {
                            self.inbox.deliver(id, hint);
                            break self.table().next(&key);
                        }
                        Ok(None) => break self.table().next(&key),
                        Err(grip) => {
                            drop(self.let_go(key.clone(), grip).await);
                            break self.abandon(key);
                        }
                    }
                }
                Ok(Try::Over) => break self.abandon(key),
                Ok(Try::Busy) => LOOK,
                Err(_) => PAUSE,
            };
            let clock = &self.server.env().clock;
            let full = self.pool.seats.available_permits() == 0;
            let over = tokio::select! {
                () = pursuit.over.notified() => true,
                () = clock.sleep_until(clock.now() + pause) => false,
                // A session has become free.
                Ok(_) = self.pool.seats.acquire(), if full => false,
            };
            if over {
                break self.abandon(key);
            }
        };
        self.follow(next);
    }

    fn abandon(&self, key: S::Key) -> Option<Command<S::Key, S::Session>> {
        let mut table = self.table();
        table.abandoned(&key);
        table.next(&key)
    }

    /// A session to wait with, unless all are in use or the server takes no more.
    async fn waiter(self: &Arc<Self>) -> Option<(Arc<S::Session>, OwnedSemaphorePermit)> {
        let seat = Arc::clone(&self.pool.seats).try_acquire_owned().ok()?;
        let link = match self.pool.take(self.now()) {
            Some(link) => link,
            None => self.open().await.inspect_err(|why| self.server.report_no_session(why)).ok()?,
        };
        Some((link, seat))
    }

    /// Returns a waiting session that holds nothing to the pool.
    pub(super) fn put_back(&self, link: Arc<S::Session>, seat: OwnedSemaphorePermit) {
        let until = self.now() + IDLE;
        self.pool.give(link, seat, until);
        self.look_at(until);
    }

    /// Returns once a session waits no more, as the server says, and yet has not answered: whoever carries its connection
    /// may keep that open for ever.
    async fn overdue(self: &Arc<Self>, link: &Arc<S::Session>, key: &S::Key) {
        let pause = || self.server.in_time(std::future::pending::<()>());
        loop {
            pause().await;
            let (sessions, link, key) = (Arc::clone(self), Arc::clone(link), key.clone());
            let asked =
                move |main: Arc<S::Session>| async move { sessions.server.waits(&main, &link, &key).await };
            if matches!(self.on_main(asked).await, Some(Ok(false))) {
                break;
            }
        }
        pause().await;
    }

    async fn try_catch(self: &Arc<Self>, key: &S::Key, pursuit: &PendingWait) -> Result<Try<S>> {
        let Some((link, seat)) = self.waiter().await else {
            let main = self.main(self.longest()).await?;
            let token = self.server.exchange(&main, None, Some((key.clone(), pursuit.shared))).await?;
            return Ok(match token {
                Some(token) => {
                    Try::Caught(HeldLock { link: main, shared: pursuit.shared, seat: None }, token)
                }
                None => Try::Busy,
            });
        };
        self.server.keep(&link, self.longest()).await?;
        let waited = tokio::select! {
            biased;
            waited = S::wait(self, &link, key.clone(), pursuit) => waited?,
            () = self.overdue(&link, key) => {
                // If it has the key, it keeps it for as long as a dead holder does.
                link.give_up();
                Waited::Missed
            }
        };
        match waited {
            Waited::Had => {}
            Waited::Over => {
                if !link.is_over() {
                    self.put_back(link, seat);
                }
                return Ok(Try::Over);
            }
            Waited::Missed => return Ok(Try::Busy),
        }
        // Only an answer to what is asked now tells how long the server keeps the session from now on.
        match self.server.draw(&link).await {
            Ok(Some(token)) => {
                Ok(Try::Caught(HeldLock { link, shared: pursuit.shared, seat: Some(seat) }, token))
            }
            // It must not keep the key.
            Ok(None) => {
                link.give_up();
                Ok(Try::Busy)
            }
            Err(error) => {
                link.give_up();
                Err(error)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A session that the server keeps for so long from the start.
    struct Kept(Duration);

    impl Session for Kept {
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
    fn sessions_that_the_server_has_ended_by_now_are_not_waited_with() {
        let pool = Pool::new(4);
        for seconds in [20, 30, 10, 10] {
            let seat = Arc::clone(&pool.seats).try_acquire_owned().unwrap();
            pool.give(Arc::new(Kept(Duration::from_secs(seconds))), seat, Moment::NEVER);
        }
        let take =
            |seconds| pool.take(Moment::BOOT + Duration::from_secs(seconds)).map(|link| link.0.as_secs());
        assert_eq!((take(15), take(20)), (Some(30), None));
    }
}
