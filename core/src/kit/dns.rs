//! Host name lookups that outlive the attempt to connect. Not part of the stable API.
//!
//! The system resolver waits 5 s for a dead name server, which is longer than most connection attempts last. So lookups run
//! on their own threads, and all attempts for a name wait for the same answer. A single lookup can also get stuck, for
//! example after a lost packet. So while there is no answer, further lookups start in parallel, and the first one that
//! succeeds serves all attempts.
//!
//! An answer is cached for a time proportional to how long its lookup took, so fast DNS is in effect not cached.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::time::Duration;

use tokio::sync::SetOnce;

use crate::clock::{BootClock, Clock, Moment};
use crate::error::Error;
use crate::examine::{Finding, Severity};
use crate::mark::{Mark, Marked};
use crate::sync::Unpoisoned;
use crate::warnings::Reporter;

const REMEDY: &str = "check the name servers, or raise `timeout` in the engine URL";
/// A lookup counts as slow after this long, and another lookup then starts in parallel.
const SLOW: Duration = Duration::from_millis(500);
/// The most lookups of one name that run at once, including those that no attempt waits for any more.
const THREADS_MAX: usize = 8;
const KEPT_MAX: Duration = Duration::from_secs(60);
/// How long [`despite_slow_dns`] keeps retrying. The resolver spends 5 s on each dead name server.
const WAIT_MAX: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The resolution of one host name, which all connection attempts for that name share. It may start several lookups.
struct Resolution {
    began: Moment,
    answer: SetOnce<Answer>,
    first_used: OnceLock<Moment>,
}

struct Answer {
    ended: Moment,
    /// The duration of the lookup that gave this answer.
    took: Duration,
    /// The addresses without their port.
    result: io::Result<Vec<SocketAddr>>,
}

impl Resolution {
    fn new(began: Moment) -> Self {
        Self { began, answer: SetOnce::new(), first_used: OnceLock::new() }
    }

    fn is_slow(&self, now: Moment) -> bool {
        self.answer.get().map_or(now.since(self.began), |answer| answer.took) >= SLOW
    }

    /// Whether this resolution is still pending or its answer may be reused. An unused answer is kept for the next
    /// connection attempt. After its first use, it is kept for twice the lookup's duration, because that attempt may need to
    /// resolve another name too, as with a Redis Sentinel and its master.
    fn is_current(&self, now: Moment) -> bool {
        let Some(&Answer { ended, took, ref result }) = self.answer.get() else { return true };
        let until = self.first_used.get().map_or(ended + took * 20, |used| *used + took * 2);
        result.is_ok() && now < until.min(ended + KEPT_MAX)
    }
}

#[derive(Default)]
struct Host {
    resolution: Option<Arc<Resolution>>,
    /// When the latest lookup for that resolution began.
    last_lookup: Option<Moment>,
    /// Counts the running lookups, each of which holds a clone.
    threads: Arc<()>,
}

fn with_hosts<T>(work: impl FnOnce(&mut BTreeMap<String, Host>, Moment) -> T) -> T {
    static HOSTS: LazyLock<Mutex<(forkguard::Guard, BTreeMap<String, Host>)>> = LazyLock::new(Mutex::default);
    let (process, hosts) = &mut *HOSTS.lock().unpoisoned();
    if process.detected_fork() {
        // Forget the inherited lookups, because their threads exist only in the parent process.
        std::mem::forget(std::mem::take(hosts));
    }
    let now = BootClock.now();
    hosts.retain(|_, host| {
        if host.resolution.take_if(|resolution| !resolution.is_current(now)).is_some() {
            host.last_lookup = None;
        }
        host.resolution.is_some() || Arc::strong_count(&host.threads) > 1
    });
    work(hosts, now)
}

/// Returns the current resolution of a name, and starts a lookup for it if one is due.
fn start_or_join(
    name: &str,
    lookup: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<Arc<Resolution>> {
    with_hosts(|hosts, now| {
        let host = hosts.entry(name.to_owned()).or_default();
        let current = Arc::clone(host.resolution.get_or_insert_with(|| Resolution::new(now).into()));
        let is_due = !current.answer.initialized() && host.last_lookup.is_none_or(|last| now >= last + SLOW);
        if is_due && Arc::strong_count(&host.threads) <= THREADS_MAX {
            let (pending, thread, is_first) =
                (Arc::clone(&current), Arc::clone(&host.threads), host.last_lookup.is_none());
            let started = super::thread::spawn("leasehold-dns", move || {
                let (result, ended) = (lookup(), BootClock.now());
                drop(thread);
                // The failure of a later lookup is ignored, because the first one may still succeed.
                if is_first || result.is_ok() {
                    drop(pending.answer.set(Answer { ended, took: ended.since(now), result }));
                }
            });
            match started {
                Err(error) if is_first => return Err(error),
                _ => host.last_lookup = Some(now),
            }
        }
        Ok(current)
    })
}

pub(super) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let name = host.to_owned();
    resolve_with(host, port, move || (&*name, 0).to_socket_addrs().map(Iterator::collect)).await
}

async fn resolve_with(
    host: &str,
    port: u16,
    lookup: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Clone + Send + 'static,
) -> io::Result<Vec<SocketAddr>> {
    let clock: &dyn Clock = &BootClock;
    let resolution = start_or_join(host, lookup.clone())?;
    let Answer { took, result, .. } = loop {
        if let Some(answer) = clock.in_time(clock.now() + SLOW, resolution.answer.wait()).await {
            break answer;
        }
        start_or_join(host, lookup.clone())?;
    };
    resolution.first_used.get_or_init(|| clock.now());
    if result.is_ok() && *took >= SLOW {
        // This is not a warning, because a warning would change the exit code of `doctor` for a setup that works.
        let message = format!("the DNS lookup of `{host}` succeeds, but takes over {SLOW:?}");
        Reporter::default().note(|| vec![Finding::fine("dns", message)]);
    }
    let mut found = result.as_ref().map_err(|cause| io::Error::new(cause.kind(), cause.to_string()))?.clone();
    found.iter_mut().for_each(|address| address.set_port(port));
    Ok(found)
}

/// The first host whose current lookup is slow. `addresses` is any text that names hosts, such as a URL.
pub fn slow_host(addresses: &str) -> Option<&str> {
    let mut names = addresses.split(|c: char| !c.is_alphanumeric() && !"-._".contains(c));
    with_hosts(|hosts, now| {
        let resolution = |name: &str| hosts.get(name)?.resolution.as_ref();
        names.find(|name| resolution(name).is_some_and(|resolution| resolution.is_slow(now)))
    })
}

/// Adds the [`slow_host`] to a timeout error, which would otherwise suggest that the server is at fault.
pub fn explain(error: Error, addresses: &str) -> Error {
    match slow_host(addresses).filter(|_| error.is_transient()) {
        Some(host) => error
            .with("slow DNS", format_args!("the lookup of `{host}` takes over {SLOW:?}; {REMEDY}"))
            .with_mark(Mark::SlowDns),
        None => error,
    }
}

/// Repeats `attempt` while it fails because a DNS lookup is slower than its timeout. Without this, a short-lived process
/// would never connect.
pub async fn despite_slow_dns<T, E: Marked, F: Future<Output = Result<T, E>>>(
    attempt: impl Fn() -> F,
) -> Result<T, E> {
    let until = BootClock.now() + WAIT_MAX;
    loop {
        let next = BootClock.now() + RETRY_INTERVAL;
        match attempt().await {
            Err(error) if BootClock.now() < until && error.marks().has(Mark::SlowDns) => {}
            result => return result,
        }
        let message = "a DNS lookup takes longer than an attempt to connect";
        Reporter::default().note(|| vec![Finding::new("dns", Severity::Warning, message, REMEDY)]);
        BootClock.sleep_until(next).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::SeqCst;

    use futures_util::FutureExt;

    use super::*;
    use crate::ErrorKind;

    /// A resolver whose answer depends on how many lookups came before.
    #[derive(Clone, Default)]
    struct Resolver {
        lookups: Arc<AtomicUsize>,
        /// A stuck lookup ends when this is set.
        is_unstuck: Arc<OnceLock<()>>,
    }

    enum Lookup {
        Succeeds,
        Fails,
        IsStuck,
    }

    impl Resolver {
        /// The last byte of the address is the number of the lookup that has answered, counted from 0.
        async fn resolve(&self, host: &str, script: fn(usize) -> Lookup) -> io::Result<Vec<SocketAddr>> {
            let resolver = self.clone();
            let lookup = move || {
                let nth = resolver.lookups.fetch_add(1, SeqCst);
                match script(nth) {
                    Lookup::Succeeds => {}
                    Lookup::Fails => return Err(io::Error::other("no such host")),
                    Lookup::IsStuck => _ = resolver.is_unstuck.wait(),
                }
                Ok(vec![([127, 0, 0, nth as u8], 0).into()])
            };
            resolve_with(host, 7, lookup).await
        }

        async fn unstick_after(&self, lookups: usize) {
            while self.lookups.load(SeqCst) < lookups {
                BootClock.sleep_until(BootClock.now() + SLOW / 50).await;
            }
            self.is_unstuck.set(()).unwrap();
        }
    }

    fn answer_of(nth: u8) -> [SocketAddr; 1] {
        [([127, 0, 0, nth], 7).into()]
    }

    fn threads(host: &str) -> usize {
        with_hosts(|hosts, _| hosts.get(host).map_or(0, |host| Arc::strong_count(&host.threads) - 1))
    }

    #[tokio::test]
    async fn attempts_share_a_slow_lookup_that_delays_no_other_name() {
        let resolver = Resolver::default();
        let attempt = || {
            resolver.resolve("shared.invalid", |nth| if nth == 0 { Lookup::IsStuck } else { Lookup::Fails })
        };
        assert!(attempt().now_or_never().is_none());
        assert!(resolve("localhost", 3).await.unwrap()[0].ip().is_loopback());
        let (one, two, ()) = tokio::join!(attempt(), attempt(), resolver.unstick_after(3));
        assert_eq!([one.unwrap(), two.unwrap()], [answer_of(0); 2]);
    }

    #[tokio::test]
    async fn a_later_lookup_succeeds_while_earlier_ones_are_stuck() {
        let resolver = Resolver::default();
        let found =
            resolver.resolve("stuck.invalid", |nth| if nth < 2 { Lookup::IsStuck } else { Lookup::Succeeds });
        assert_eq!(found.await.unwrap(), answer_of(2));
        assert_eq!(threads("stuck.invalid"), 2);
        resolver.unstick_after(0).await;
    }

    #[tokio::test]
    async fn the_failure_of_the_first_lookup_is_reported() {
        let error = Resolver::default().resolve("missing.invalid", |_| Lookup::Fails).await.unwrap_err();
        assert_eq!(error.to_string(), "no such host");
    }

    #[tokio::test]
    async fn earlier_stuck_lookups_count_towards_the_thread_limit() {
        let (resolver, host) = (Resolver::default(), "limited.invalid");
        let earlier = with_hosts(|hosts, _| {
            vec![Arc::clone(&hosts.entry(host.into()).or_default().threads); THREADS_MAX]
        });
        let mut attempt = Box::pin(resolver.resolve(host, |_| Lookup::Succeeds));
        assert!((&mut attempt).now_or_never().is_none());
        assert_eq!((threads(host), resolver.lookups.load(SeqCst)), (THREADS_MAX, 0));
        drop(earlier);
        assert_eq!(attempt.await.unwrap(), answer_of(0));
    }

    #[test]
    fn an_answer_is_cached_in_proportion_to_its_delay() {
        let at = |millis| Moment::BOOT + Duration::from_millis(millis);
        let answered = |took, result| {
            let answer = Answer { ended: at(took), took: Duration::from_millis(took), result };
            Resolution { answer: SetOnce::new_with(Some(answer)), ..Resolution::new(at(0)) }
        };
        for (took, used, ends) in
            [(1, None, 21), (1, Some(1), 3), (5000, None, 65_000), (5000, Some(6000), 16_000)]
        {
            let lookup = answered(took, Ok(Vec::new()));
            if let Some(used) = used {
                lookup.first_used.set(at(used)).unwrap();
            }
            assert!(lookup.is_current(at(ends - 1)) && !lookup.is_current(at(ends)), "{took}, {used:?}");
        }
        let failed = answered(5000, Err(io::Error::other("no such host")));
        assert!(!failed.is_current(at(5000)));
    }

    #[test]
    fn only_a_timeout_at_the_slow_host_blames_dns() {
        let pending = |began| Host { resolution: Some(Resolution::new(began).into()), ..Host::default() };
        with_hosts(|hosts, now| {
            hosts.insert("slow.invalid".into(), pending(now - SLOW));
            hosts.insert("fresh.invalid".into(), pending(Moment::NEVER));
        });
        let blames =
            |kind, addresses| explain(Error::new(kind, "connect", ""), addresses).has_mark(Mark::SlowDns);
        assert!(blames(ErrorKind::Unavailable, "a:1,https://slow.invalid:2"));
        assert!(!blames(ErrorKind::Unavailable, "fresh.invalid:1,not-slow.invalid:2"));
        assert!(!blames(ErrorKind::Denied, "slow.invalid:1"));
    }

    #[tokio::test]
    async fn only_a_marked_failure_is_repeated_whatever_its_text() {
        let failure = |text| Error::new(ErrorKind::Unavailable, "connect", text);
        for (first, is_repeated) in
            [(failure("late").with_mark(Mark::SlowDns), true), (failure("slow DNS"), false)]
        {
            let first = std::cell::Cell::new(Some(first));
            let result = despite_slow_dns(|| std::future::ready(first.take().map_or(Ok(()), Err))).await;
            assert_eq!(result.is_ok(), is_repeated);
        }
    }
}
