//! A client of the service's plain routes, as a program in another language would be behind a load balancer. It computes its own
//! deadline, sends each request to any replica, and repeats it at the next one if it gets no answer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use leasehold::{Env, Mode, Moment};
use leasehold_testkit::replica;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::client::{Record, Workload};
use super::history::Hold;
use crate::verdict::{Failure, Verdict};

/// How long a replica may take, beyond the wait that the request asks for. It is shorter than a pause, so a paused replica later
/// executes requests that the client has repeated elsewhere.
const TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Plain {
    replicas: Vec<SocketAddr>,
    ttl: Duration,
    workload: Workload,
    record: Arc<Record>,
    env: Env,
    rng: StdRng,
}

/// One attempt to get a lock.
struct Attempt {
    lock: usize,
    mode: Mode,
    /// The JSON fields that every request has: `name`, `key`, and `home` once it is known.
    claim: Value,
}

impl Attempt {
    fn request(&self, mut members: Value) -> Value {
        for name in ["name", "key", "home"] {
            members[name] = self.claim[name].clone();
        }
        members
    }
}

struct Answer {
    /// The client's clock before it sent the request that was answered.
    sent: Moment,
    status: u16,
    body: Value,
}

impl Answer {
    fn number(&self, member: &str) -> Verdict<u64> {
        self.body[member].as_u64().ok_or_else(|| self.unexpected())
    }

    fn span(&self, member: &str) -> Verdict<Duration> {
        self.number(member).map(Duration::from_millis)
    }

    fn unexpected(&self) -> Failure {
        Failure::Violation(format!("the service answered {} {}", self.status, self.body))
    }
}

/// When a lease ends, and when to renew it.
struct Lease {
    deadline: Moment,
    renew_at: Moment,
}

impl Lease {
    fn new(answer: &Answer, waited: Duration) -> Verdict<Self> {
        let began = answer.sent + waited;
        Ok(Self { deadline: began + answer.span("ttl_ms")?, renew_at: began + answer.span("renew_in_ms")? })
    }
}

impl Plain {
    pub(super) fn new(
        replicas: Vec<SocketAddr>,
        ttl: Duration,
        workload: Workload,
        record: Arc<Record>,
    ) -> Self {
        let rng = StdRng::seed_from_u64(workload.seed);
        Self { replicas, ttl, workload, record, env: Env::system(), rng }
    }

    /// Locks until it has held a lock that it asked for after the last fault.
    pub(super) async fn live(mut self) -> Verdict {
        loop {
            let is_last = self.workload.is_over();
            let (lock, name) = self.workload.lock(&mut self.rng);
            let mode = if self.rng.random_bool(0.25) { Mode::Shared } else { Mode::Exclusive };
            let claim = json!({"name": name, "key": format!("{:032x}", self.env.rng.next())});
            let mut attempt = Attempt { lock, mode, claim };
            let Some(granted) = self.acquire(&mut attempt).await? else {
                self.record.tally().given_up += 1;
                self.release(&attempt).await?;
                continue;
            };
            self.hold(&attempt, &granted).await?;
            if is_last {
                return Ok(());
            }
        }
    }

    /// Returns the answer that grants the lock, or `None` if the client gives up.
    async fn acquire(&mut self, attempt: &mut Attempt) -> Verdict<Option<Answer>> {
        let give_up = self.env.now() + Duration::from_millis(self.rng.random_range(1..5_000));
        let mode = if attempt.mode == Mode::Shared { "read" } else { "write" };
        while self.env.now() < give_up {
            let wait = Duration::from_millis(self.rng.random_range(0..1_000));
            let body = attempt
                .request(json!({"mode": mode, "ttl_ms": self.ttl.as_millis(), "wait_ms": wait.as_millis()}));
            let Some(answer) = self.send("/v1/acquire", &body, wait).await? else { continue };
            attempt.claim["home"] = answer.body["home"].clone();
            match answer.status {
                200 => return Ok(Some(answer)),
                // Now and then, the client stalls for longer than the service keeps its position in the queue.
                202 if self.rng.random_bool(0.05) => {
                    self.sleep_until(self.env.now() + answer.span("place_ms")? + TIMEOUT).await;
                }
                202 => {}
                410 => break,
                _ => return Err(answer.unexpected()),
            }
        }
        Ok(None)
    }

    /// Holds for a while, and records the time for which the service's answers have promised the lock.
    async fn hold(&mut self, attempt: &Attempt, granted: &Answer) -> Verdict {
        let token = granted.number("token")?;
        let mut lease = Lease::new(granted, granted.span("waited_ms")?)?;
        let from = self.env.now();
        let span = self.workload.span(&mut self.rng);
        // A client that neither renews nor releases uses its lease to the last moment, which tests the deadline itself.
        let abandons = span > self.ttl / 4 && self.rng.random_bool(0.3);
        let end = if abandons { lease.deadline } else { from + span };
        while !abandons && lease.renew_at.max(self.env.now()) < end.min(lease.deadline) {
            self.sleep_until(lease.renew_at).await;
            let body = attempt.request(json!({"token": token, "ttl_ms": self.ttl.as_millis()}));
            match self.send("/v1/renew", &body, Duration::ZERO).await? {
                Some(answer) if answer.status == 200 => lease = Lease::new(&answer, Duration::ZERO)?,
                // No lock is revoked in this test, so the previous deadline still applies after a 410.
                Some(answer) if answer.status == 410 => break,
                Some(answer) => return Err(answer.unexpected()),
                None => {}
            }
        }
        self.sleep_until(end.min(lease.deadline)).await;
        if from < lease.deadline {
            let until = self.env.now().min(lease.deadline);
            self.record.holds().push(Hold { lock: attempt.lock, mode: attempt.mode, token, from, until });
            let mut tally = self.record.tally();
            tally.plain += 1;
            tally.lost += usize::from(lease.deadline < end);
        }
        if abandons { Ok(()) } else { self.release(attempt).await }
    }

    /// If no replica answers, the claim expires.
    async fn release(&mut self, attempt: &Attempt) -> Verdict {
        match self.send("/v1/release", &attempt.request(json!({})), Duration::ZERO).await? {
            Some(answer) if answer.status != 204 => Err(answer.unexpected()),
            _ => Ok(()),
        }
    }

    /// Sends a request to one replica after the other, until one gives a definite answer.
    async fn send(&mut self, path: &'static str, body: &Value, wait: Duration) -> Verdict<Option<Answer>> {
        let first = self.rng.random_range(0..self.replicas.len());
        self.replicas.rotate_left(first);
        for &address in &self.replicas {
            let (sent, body) = (self.env.now(), body.clone());
            let post = move || replica::post(address, wait + TIMEOUT, path, &body);
            let Ok(answer) = tokio::task::spawn_blocking(post).await? else { continue };
            // A replica that is killed while it answers leaves the body incomplete.
            let body =
                serde_json::from_str(&answer.body).ok().or((answer.status == 204).then_some(Value::Null));
            if let Some(body) = body.filter(|_| !matches!(answer.status, 421 | 503)) {
                return Ok(Some(Answer { sent, status: answer.status, body }));
            }
        }
        self.record.tally().errors += 1;
        self.sleep_until(self.env.now() + Duration::from_millis(50)).await;
        Ok(None)
    }

    async fn sleep_until(&self, at: Moment) {
        self.env.clock.sleep_until(at).await;
    }
}
