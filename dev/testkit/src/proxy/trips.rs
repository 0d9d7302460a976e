//! Counts the sequential round trips of an operation.
//!
//! The proxy holds back all replies, and delivers them together whenever the traffic has stopped. A request that depends on a reply
//! is therefore answered in a later round, and the number of rounds is never less than the number of sequential round trips. It is
//! more only if the client or the server was still working when a round ended. So a count is an upper bound on any machine, and a
//! longer wait for silence tightens it. TCP's own handshakes and acknowledgements are not counted.

use std::process::Command;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use leasehold_core::clock::BootClock;
use leasehold_core::job::Ran;
use leasehold_core::{Client, Clock, Error, ErrorKind, Result};

use super::Proxy;

/// Silence is measured in this many sleeps, so that a stall of the whole process does not pass for it.
const SLEEPS: u32 = 8;

impl Proxy {
    /// Runs an operation, and counts its [round trips](self). A round ends after `silence` without traffic.
    ///
    /// # Cancel safety
    /// If this future is dropped, replies stay held back.
    pub async fn round_trips<T>(&self, silence: Duration, operation: impl Future<Output = T>) -> (T, u32) {
        let mut rounds = 0;
        let mut delivered = self.begin_round(Some(rounds));
        let deliver = async {
            loop {
                self.await_silence(silence).await;
                if self.bytes_answered() > delivered {
                    rounds += 1;
                    delivered = self.begin_round(Some(rounds));
                }
            }
        };
        let output = tokio::select! {
            biased;
            output = operation => output,
            never = deliver => never,
        };
        self.begin_round(None);
        (output, rounds)
    }

    /// Delivers the replies so far, and returns their total length.
    fn begin_round(&self, round: Option<u32>) -> usize {
        let mut answered = 0;
        self.rules.send_modify(|rules| (rules.round, answered) = (round, rules.answered.load(SeqCst)));
        answered
    }

    async fn await_silence(&self, span: Duration) {
        let traffic = || self.bytes_answered() + self.rules.borrow().requested.load(SeqCst);
        let (mut seen, mut silent) = (traffic(), 0);
        while silent < SLEEPS {
            BootClock.sleep_until(BootClock.now() + span / SLEEPS).await;
            let before = std::mem::replace(&mut seen, traffic());
            silent = if seen == before { silent + 1 } else { 0 };
        }
    }
}

/// An operation whose round trips are tested and benchmarked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// A client that has locked before locks a new name.
    NewName,
    /// It locks 20 new names with `all`.
    All,
    /// It runs a new job.
    Job,
    /// A new client connects and locks a new name.
    FirstLock,
    /// `leasehold run NAME -- true`.
    Run,
}

impl Operation {
    /// Every operation.
    pub const EACH: [Self; 5] = [Self::NewName, Self::All, Self::Job, Self::FirstLock, Self::Run];

    /// Counts its round trips, on unused names that begin with `name`. The clients of `connect` and the command `leasehold` must reach
    /// the engine through `proxy`.
    ///
    /// # Errors
    /// If the operation fails.
    ///
    /// # Cancel safety
    /// As [`Proxy::round_trips`].
    pub async fn count(
        self,
        proxy: &Proxy,
        silence: Duration,
        name: &str,
        connect: impl AsyncFn() -> Result<Client>,
        mut leasehold: Command,
    ) -> Result<u32> {
        let failed = |message: String| Error::new(ErrorKind::Unexpected, "count round trips", message);
        let run_job = async |client: &Client, name: &str| {
            let ran = client.job(name)?.once_for("key").run(|_| async { Ok::<_, Error>(()) }).await?;
            matches!(ran, Ran::Here { .. })
                .then_some(())
                .ok_or_else(|| failed(format!("`{name}` did not run")))
        };
        // The first use of a server may install a schema, which is not counted.
        if self == Self::Job {
            run_job(&connect().await?, &format!("{name}-setup")).await?;
        }
        let client = connect().await?;
        client.mutex(&format!("{name}-setup"))?.lock().await?.release().await?;
        proxy.await_silence(silence).await;

        // These are released after the count.
        let (mut guard, mut guards, mut new_client) = (None, None, None);
        let operation = async {
            match self {
                Self::NewName => guard = Some(client.mutex(name)?.lock().await?),
                Self::All => {
                    guards = Some(client.all((0..20).map(|nth| format!("{name}-{nth}")))?.lock().await?)
                }
                Self::Job => run_job(&client, name).await?,
                Self::FirstLock => {
                    guard = Some(new_client.insert(connect().await?).mutex(name)?.lock().await?)
                }
                Self::Run => {
                    leasehold.args(["run", "-q", name, "--", "true"]);
                    match tokio::task::spawn_blocking(move || leasehold.output()).await {
                        Ok(Ok(output)) if output.status.success() => {}
                        ended => return Err(failed(format!("`leasehold run` failed: {ended:?}"))),
                    }
                }
            }
            Ok(())
        };
        let (result, trips) = proxy.round_trips(silence, Box::pin(operation)).await;
        result.map(|()| trips)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn dependent_requests_take_a_round_each_and_concurrent_ones_share_it() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Proxy::before(listener.local_addr().unwrap(), 0).unwrap();
        let mut pairs = Vec::new();
        for _ in 0..3 {
            pairs.push((TcpStream::connect(proxy.addr()).await.unwrap(), listener.accept().await.unwrap().0));
        }
        for (width, expected) in [(1, 3), (2, 2), (3, 1)] {
            let operation = async {
                for concurrent in pairs.chunks_mut(width) {
                    for (client, server) in &mut *concurrent {
                        client.write_u8(1).await.unwrap();
                        server.read_u8().await.unwrap();
                    }
                    // No round can end while this task blocks.
                    let mut answered = proxy.bytes_answered();
                    for (_, server) in &*concurrent {
                        answered += server.try_write(&[1]).unwrap();
                    }
                    while proxy.bytes_answered() < answered {
                        std::thread::yield_now();
                    }
                    for (client, _) in concurrent {
                        client.read_u8().await.unwrap();
                    }
                }
            };
            assert_eq!(proxy.round_trips(Duration::from_millis(1), operation).await.1, expected);
        }
    }
}
