//! The HTTP endpoint of `--metrics`: the metrics, `/healthz` and `/leader`.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use hyper::header::{CACHE_CONTROL, CONTENT_TYPE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Response, StatusCode};
use hyper_util::rt::TokioIo;
use leasehold::clock::BootClock;
use leasehold::{Clock, Moment};
use metrics_exporter_prometheus::PrometheusHandle;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::losses;

/// The most open connections. Beyond this number the oldest is closed, so that idle clients neither keep health probes out nor
/// use up the file descriptors that the engine and the guardian need.
const CONNECTIONS_MAX: usize = 128;
/// How long a client may take to send its request and read the response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after `accept` has failed, as when the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The bounds on the estimated scrape interval: Prometheus's usual setting, and its default.
const SCRAPE_INTERVALS: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(60));
/// How late a scrape may be.
const SCRAPE_SLACK: Duration = Duration::from_secs(5);

/// What the scrapes so far have seen.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scrapes {
    /// The time of the latest scrape, or of the endpoint's start if there was none.
    last: Moment,
    /// The longest time without a scrape.
    interval: Duration,
    /// The highest number of lost locks that a scrape has returned.
    pub(super) losses: u64,
}

impl Scrapes {
    pub(super) fn new(now: Moment) -> Self {
        Self { last: now, interval: Duration::ZERO, losses: 0 }
    }

    fn record(&mut self, now: Moment, losses: u64) {
        self.interval = self.interval.max(now.since(self.last));
        (self.last, self.losses) = (now, self.losses.max(losses));
    }

    /// The time by which the next scrape should arrive, unless the scraper has stopped.
    pub(super) fn next_by(&self) -> Moment {
        self.last + self.interval.clamp(SCRAPE_INTERVALS.0, SCRAPE_INTERVALS.1) + SCRAPE_SLACK
    }
}

#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) recorder: PrometheusHandle,
    pub(super) scrapes: watch::Sender<Scrapes>,
}

/// Binds the address. Call it inside a runtime.
pub(super) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

impl Endpoint {
    pub(super) async fn serve(self, listener: TcpListener) -> Infallible {
        let mut open = VecDeque::<JoinHandle<()>>::new();
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                open.pop_front().inspect(|oldest| oldest.abort());
                BootClock.sleep_until(BootClock.now() + ACCEPT_PAUSE).await;
                continue;
            };
            open.retain(|connection| !connection.is_finished());
            if open.len() >= CONNECTIONS_MAX {
                open.pop_front().inspect(|oldest| oldest.abort());
            }
            open.push_back(tokio::spawn(self.clone().answer(stream)));
            // Let the new task read its request. Otherwise a burst of connections could push this one out of `open` before
            // that.
            tokio::task::yield_now().await;
        }
    }

    /// Answers one request.
    async fn answer(self, stream: TcpStream) {
        let shown = OnceLock::new();
        let service = service_fn(|request| {
            let (status, body) = match request.uri().path().trim_end_matches('/') {
                "/health" | "/healthz" => (StatusCode::OK, "OK".into()),
                "/leader" if super::leader::is_leading() => (StatusCode::OK, "leader\n".into()),
                "/leader" => (StatusCode::SERVICE_UNAVAILABLE, "not the leader\n".into()),
                // A load balancer that checks the wrong path must not send traffic to a standby.
                path if path != "/metrics" && super::leader::is_standby() => {
                    (StatusCode::NOT_FOUND, "not found; use /leader, /healthz or /metrics\n".into())
                }
                _ => {
                    let samples = self.recorder.render();
                    if request.method() == Method::GET {
                        shown.get_or_init(|| losses(&samples).map(|(_, count)| count).sum());
                    }
                    (StatusCode::OK, samples)
                }
            };
            let response = Response::builder().status(status).header(CONTENT_TYPE, "text/plain");
            ready(response.header(CACHE_CONTROL, "no-store").body(body))
        });
        let connection = http1::Builder::new()
            .keep_alive(false)
            .half_close(true)
            .serve_connection(TokioIo::new(stream), service);
        let clock: &dyn Clock = &BootClock;
        // Record a scrape only after its response has been sent, because the process may exit as soon as it is recorded.
        if let Some(Ok(())) = clock.in_time(clock.now() + CONNECTION_TIMEOUT, connection).await
            && let Some(&losses) = shown.get()
        {
            self.scrapes.send_modify(|scrapes| scrapes.record(clock.now(), losses));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_scrape_is_expected_after_the_longest_interval_so_far() {
        let at = |seconds| Moment::BOOT + Duration::from_secs(seconds);
        for (times, expected) in [(&[][..], 20), (&[1, 2], 22), (&[10, 40, 41], 76), (&[600], 665)] {
            let mut scrapes = Scrapes::new(at(0));
            times.iter().for_each(|&time| scrapes.record(at(time), 0));
            assert_eq!(scrapes.next_by(), at(expected), "{times:?}");
        }
    }
}
