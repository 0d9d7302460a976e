//! Sends an overdue renewal a second time, on a new connection.
//!
//! A firewall or a NAT can drop a connection without telling either end. An engine's fixed timeout notices that too late for
//! a short lease. So a renewal that is unanswered after a sixteenth of its TTL is *hedged*: the engine opens a new
//! connection and repeats the renewal, while the first attempt keeps running.
//!
//! Two rules avoid adding load to a server that is merely slow. After two slow renewals, the next one is hedged only after
//! twice the time that the faster of them took. And renewals that are overdue at the same time share one new connection.

use std::pin::pin;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use crate::sync::Unpoisoned;
use crate::{Batch, Env, Moment, Refresh, Result};

/// A renewal is overdue after `ttl / OVERDUE_DIVISOR`. A leader with the longest grace period has about an eighth of the TTL
/// between sending its renewal and the end of its term, and half of that time is left for the second attempt.
const OVERDUE_DIVISOR: u32 = 16;
const OVERDUE_MIN: Duration = Duration::from_millis(100);
/// The longest wait before hedging. It is needed because a waiter, and a holder just after a handoff, have a lease of only a
/// few seconds whatever their TTL is.
const OVERDUE_MAX: Duration = Duration::from_secs(1);

/// The result of a renewal.
pub trait Answer {
    /// Whether the server has answered for at least one claim.
    fn is_success(&self) -> bool;
}

impl<T> Answer for Result<T> {
    fn is_success(&self) -> bool {
        self.is_ok()
    }
}

impl<T> Answer for Batch<Result<T>> {
    fn is_success(&self) -> bool {
        self.iter().any(Result::is_ok)
    }
}

/// The shortest TTL in a batch of renewals, which decides when the batch is hedged.
pub fn shortest_ttl(renewals: &[Refresh]) -> Duration {
    renewals.iter().map(|renewal| renewal.ttl).min().unwrap_or_default()
}

/// Hedges the renewals that go to one server.
#[derive(Debug, Default)]
pub struct Hedge {
    /// When the latest renewal ended, and how long it and the one before it took.
    latest: Mutex<(Moment, [Duration; 2])>,
    /// When the latest attempt to reconnect ended, and whether it succeeded. Locked during an attempt.
    reconnected: tokio::sync::Mutex<(Moment, bool)>,
}

impl Hedge {
    /// Returns the result of `first`, unless that is overdue and `second` succeeds before it.
    ///
    /// `reconnect` must make later requests use a new connection, and return whether it succeeded. If it cannot connect, it
    /// must keep the old connection. Neither `reconnect` nor `second` is polled before `first` is overdue.
    ///
    /// # Cancel safety
    /// All three futures are dropped when this future is dropped or completes.
    pub async fn run<T: Answer>(
        &self,
        env: &Env,
        ttl: Duration,
        first: impl Future<Output = T>,
        reconnect: impl Future<Output = bool>,
        second: impl Future<Output = T>,
    ) -> T {
        let (sent, mut first) = (env.now(), pin!(first));
        let (answer, sent) = match env.clock.in_time(self.overdue_at(sent, ttl), &mut first).await {
            Some(answer) => (answer, sent),
            None => {
                let again = Box::pin(async {
                    self.reconnect_once(env, sent, reconnect).await.then_some(())?;
                    let sent = env.now();
                    Some((second.await, sent)).filter(|(answer, _)| answer.is_success())
                });
                tokio::select! {
                    biased;
                    answer = first => (answer, sent),
                    Some(answer) = again => answer,
                }
            }
        };
        let (now, mut latest) = (env.now(), self.latest());
        *latest = (now, [now.since(sent), latest.1[0]]);
        answer
    }

    fn latest(&self) -> MutexGuard<'_, (Moment, [Duration; 2])> {
        self.latest.lock().unpoisoned()
    }

    fn overdue_at(&self, sent: Moment, ttl: Duration) -> Moment {
        let (ended, [last, before]) = *self.latest();
        let usual = if sent.since(ended) < ttl { last.min(before) } else { Duration::ZERO };
        sent + (ttl / OVERDUE_DIVISOR).clamp(OVERDUE_MIN, OVERDUE_MAX).max(usual * 2)
    }

    /// Reconnects, unless another attempt to reconnect has ended since `sent`. In that case, returns the result of that
    /// attempt.
    async fn reconnect_once(&self, env: &Env, sent: Moment, reconnect: impl Future<Output = bool>) -> bool {
        let mut reconnected = self.reconnected.lock().await;
        if reconnected.0 <= sent {
            let mut attempt = Attempt { env, result: &mut reconnected, succeeded: false };
            attempt.succeeded = reconnect.await;
        }
        reconnected.1
    }
}

/// Records the end of an attempt to reconnect. An attempt that is dropped counts as failed, because otherwise each renewal
/// that was waiting for it would start another.
struct Attempt<'a> {
    env: &'a Env,
    result: &'a mut (Moment, bool),
    succeeded: bool,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        *self.result = (self.env.now(), self.succeeded);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, ready};

    use futures_util::future::join_all;
    use tokio::sync::Notify;

    use super::*;
    use crate::{Error, ErrorKind};

    const TTL: Duration = Duration::from_millis(100);

    async fn unused<T>() -> T {
        panic!("this step must not run")
    }

    #[tokio::test]
    async fn a_prompt_answer_opens_no_connection() {
        let answer: Result<u8> =
            Hedge::default().run(&Env::system(), TTL, ready(Ok(1)), unused(), unused()).await;
        assert_eq!(answer.unwrap(), 1);
    }

    #[tokio::test]
    async fn overdue_renewals_share_one_new_connection() {
        let (hedge, env, connections, all_sent) =
            (Hedge::default(), Env::system(), Cell::new(0), Notify::new());
        let renewals = (0..10).map(|nth| {
            let (connections, all_sent) = (&connections, &all_sent);
            let first = async move {
                if nth == 9 {
                    all_sent.notify_one();
                }
                pending::<Result<u8>>().await
            };
            let reconnect = async move {
                assert_eq!(connections.replace(1), 0);
                all_sent.notified().await;
                true
            };
            hedge.run(&env, TTL, first, reconnect, ready(Ok(nth)))
        });
        let answers: Vec<u8> = join_all(renewals).await.into_iter().map(Result::unwrap).collect();
        assert_eq!(answers, Vec::from_iter(0..10));
    }

    #[tokio::test]
    async fn a_late_answer_counts_if_the_second_attempt_fails() {
        for connects in [false, true] {
            let (hedge, env, tried) = (Hedge::default(), Env::system(), Notify::new());
            let first = async {
                tried.notified().await;
                Ok(1)
            };
            let reconnect = async {
                tried.notify_one();
                connects
            };
            let second = ready(Err(Error::new(ErrorKind::Unavailable, "refresh", "too many connections")));
            assert_eq!(hedge.run(&env, TTL, first, reconnect, second).await.unwrap(), 1);
            assert!(hedge.latest().1[0] >= OVERDUE_MIN, "the slow answer is remembered");
        }
    }

    #[test]
    fn the_wait_follows_the_ttl_and_the_latest_renewals() {
        let (hedge, ms) = (Hedge::default(), Duration::from_millis);
        let wait = |at, ttl| hedge.overdue_at(Moment::BOOT + ms(at), ms(ttl)).since(Moment::BOOT + ms(at));
        assert_eq!([100, 2000, 10_000, 30_000].map(|ttl| wait(0, ttl)), [100, 125, 625, 1000].map(ms));
        *hedge.latest() = (Moment::BOOT, [ms(400), ms(1)]);
        assert_eq!(wait(700, 2000), ms(125), "one stall does not make a slow server");
        *hedge.latest() = (Moment::BOOT, [ms(400), ms(300)]);
        assert_eq!([wait(700, 2000), wait(2000, 2000)], [ms(600), ms(125)]);
    }
}
