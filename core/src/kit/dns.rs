//! Host name lookups that outlive the attempt to connect. Not part of the stable API.
//!
//! The resolver waits 5 s for a dead name server, which is longer than most attempts. So each name has one lookup at a time, on its
//! own thread, and later attempts share it. An answer is kept in proportion to the time that it took, so healthy DNS has no cache.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use tokio::sync::SetOnce;

use crate::clock::{BootClock, Clock, Moment};
use crate::error::Error;
use crate::examine::{Finding, Severity};
use crate::warnings::Reporter;

/// The label of the context that [`explain`] adds.
const LABEL: &str = "slow DNS";
const REMEDY: &str = "check the name servers, or raise `timeout` in the engine URL";
const SLOW: Duration = Duration::from_millis(500);
const KEPT_MAX: Duration = Duration::from_secs(60);
/// The resolver spends 5 s on each dead name server.
const WAIT_MAX: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

struct Lookup {
    began: Moment,
    /// When it ended, and the addresses without their port.
    answer: SetOnce<(Moment, io::Result<Vec<SocketAddr>>)>,
    first_used: OnceLock<Moment>,
}

impl Lookup {
    fn duration(&self, now: Moment) -> Duration {
        self.answer.get().map_or(now, |(ended, _)| *ended).since(self.began)
    }

    /// An answer waits for the next attempt. It then lasts for two more lookups, because that attempt may need another name, as
    /// with Sentinel and its master.
    fn is_current(&self, now: Moment) -> bool {
        let Some((ended, result)) = self.answer.get() else { return true };
        let took = self.duration(now);
        let until = self.first_used.get().map_or(*ended + took * 20, |used| *used + took * 2);
        result.is_ok() && now < until.min(*ended + KEPT_MAX)
    }
}

type Lookups = BTreeMap<String, Arc<Lookup>>;

fn with_lookups<T>(work: impl FnOnce(&mut Lookups, Moment) -> T) -> T {
    static LOOKUPS: LazyLock<Mutex<(forkguard::Guard, Lookups)>> = LazyLock::new(Mutex::default);
    let (process, lookups) = &mut *LOOKUPS.lock().unwrap_or_else(PoisonError::into_inner);
    if process.detected_fork() {
        // Their threads exist only in the parent.
        std::mem::forget(std::mem::take(lookups));
    }
    let now = BootClock.now();
    lookups.retain(|_, lookup| lookup.is_current(now));
    work(lookups, now)
}

fn join_or_start(
    host: &str,
    ask: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<Arc<Lookup>> {
    with_lookups(|lookups, began| {
        if !lookups.contains_key(host) {
            let lookup = Arc::new(Lookup { began, answer: SetOnce::new(), first_used: OnceLock::new() });
            let running = Arc::clone(&lookup);
            super::thread::spawn("leasehold-dns", move || {
                let result = ask();
                drop(running.answer.set((BootClock.now(), result)));
            })?;
            lookups.insert(host.to_owned(), lookup);
        }
        Ok(Arc::clone(&lookups[host]))
    })
}

pub(super) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let name = host.to_owned();
    let lookup = join_or_start(host, move || (name, 0).to_socket_addrs().map(Iterator::collect))?;
    let (ended, result) = lookup.answer.wait().await;
    lookup.first_used.get_or_init(|| BootClock.now());
    if result.is_ok() && lookup.duration(*ended) >= SLOW {
        // A warning would change the doctor's exit code for a set-up that works.
        let message = format!("the DNS lookup of `{host}` succeeds, but takes over {SLOW:?}");
        Reporter::default().note(|| vec![Finding::fine("dns", message)]);
    }
    let mut found = result.as_ref().map_err(|cause| io::Error::new(cause.kind(), cause.to_string()))?.clone();
    found.iter_mut().for_each(|address| address.set_port(port));
    Ok(found)
}

/// The first host whose current lookup is slow. `addresses` is any text that names hosts, such as a URL.
pub fn slow_host(addresses: &str) -> Option<&str> {
    let mut hosts = addresses.split(|c: char| !c.is_alphanumeric() && !"-._".contains(c));
    with_lookups(|lookups, now| {
        hosts.find(|host| lookups.get(*host).is_some_and(|lookup| lookup.duration(now) >= SLOW))
    })
}

/// Adds the [`slow_host`] to a timeout, which would otherwise blame the server.
pub fn explain(error: Error, addresses: &str) -> Error {
    match slow_host(addresses).filter(|_| error.is_transient()) {
        Some(host) => error.with(LABEL, format_args!("the lookup of `{host}` takes over {SLOW:?}; {REMEDY}")),
        None => error,
    }
}

/// Repeats an attempt that a slow lookup has outlasted. A short-lived process would otherwise never connect.
pub async fn despite_slow_dns<T, E: std::fmt::Debug, F: Future<Output = Result<T, E>>>(
    attempt: impl Fn() -> F,
) -> Result<T, E> {
    let until = BootClock.now() + WAIT_MAX;
    loop {
        let next = BootClock.now() + RETRY_INTERVAL;
        match attempt().await {
            // A quorum and a router pass on the errors of their engines only as text.
            Err(error) if BootClock.now() < until && format!("{error:?}").contains(LABEL) => {}
            result => return result,
        }
        let message = "a DNS lookup takes longer than an attempt to connect";
        Reporter::default().note(|| vec![Finding::new("dns", Severity::Warning, message, REMEDY)]);
        BootClock.sleep_until(next).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt;

    use super::*;
    use crate::ErrorKind;

    fn running(began: Moment) -> Lookup {
        Lookup { began, answer: SetOnce::new(), first_used: OnceLock::new() }
    }

    #[tokio::test]
    async fn attempts_share_a_lookup_that_delays_no_other_name() {
        let (answer, asked) = mpsc::channel();
        join_or_start("shared.invalid", move || asked.recv().unwrap()).unwrap();
        assert!(resolve("shared.invalid", 1).now_or_never().is_none());
        let mut next = Box::pin(resolve("shared.invalid", 2));
        assert!((&mut next).now_or_never().is_none());
        assert!(resolve("localhost", 3).await.unwrap()[0].ip().is_loopback());
        answer.send(Ok(vec![([127, 0, 0, 9], 0).into()])).unwrap();
        assert_eq!(next.await.unwrap(), [([127, 0, 0, 9], 2).into()]);
    }

    #[test]
    fn only_a_slow_answer_is_kept_and_not_for_long() {
        let at = |millis| Moment::BOOT + Duration::from_millis(millis);
        for (took, used, ends) in
            [(1, None, 21), (1, Some(1), 3), (5000, None, 65_000), (5000, Some(6000), 16_000)]
        {
            let lookup = running(at(0));
            lookup.answer.set((at(took), Ok(Vec::new()))).unwrap();
            if let Some(used) = used {
                lookup.first_used.set(at(used)).unwrap();
            }
            assert!(lookup.is_current(at(ends - 1)) && !lookup.is_current(at(ends)), "{took}, {used:?}");
        }
        let failed = running(at(0));
        failed.answer.set((at(5000), Err(io::Error::other("no such host")))).unwrap();
        assert!(!failed.is_current(at(5000)));
    }

    #[test]
    fn only_a_timeout_at_the_slow_host_blames_dns() {
        with_lookups(|lookups, now| {
            lookups.insert("slow.invalid".into(), running(now - SLOW).into());
            lookups.insert("fresh.invalid".into(), running(Moment::NEVER).into());
        });
        let blames =
            |kind, addresses| explain(Error::new(kind, "connect", ""), addresses).to_string().contains(LABEL);
        assert!(blames(ErrorKind::Unavailable, "a:1,https://slow.invalid:2"));
        assert!(!blames(ErrorKind::Unavailable, "fresh.invalid:1,not-slow.invalid:2"));
        assert!(!blames(ErrorKind::Denied, "slow.invalid:1"));
    }
}
