//! Finds out why a database does not answer, while the request is still waiting.

use std::pin::Pin;
use std::time::Duration;

use crate::examine::Finding;
use crate::warnings::Reporter;
use crate::{Env, Error, ErrorKind, Moment, Outcome};

/// Applies a timeout to an engine's requests, and diagnoses those that are overdue.
#[derive(Debug)]
pub struct Stalls {
    env: Env,
    timeout: Duration,
    /// The time until which other requests reuse the latest diagnosis, and that diagnosis. Locked while a diagnosis runs.
    latest: tokio::sync::Mutex<(Moment, Option<Finding>)>,
    reporter: Reporter,
}

/// A request has timed out.
#[derive(Debug)]
pub struct Stall {
    /// What blocks the database, if that is known.
    pub cause: Option<Box<Finding>>,
}

impl Stall {
    /// The error of `operation` on the database at `address`. Its outcome is unknown, unless the operation is `connect`.
    pub fn error(&self, operation: &'static str, address: &str) -> Error {
        let cause = self.cause.as_ref().map(ToString::to_string);
        let message = cause.unwrap_or_else(|| "the database did not answer in time".to_owned());
        let outcome = if operation == "connect" { Outcome::NotApplied } else { Outcome::Unknown };
        Error::new(ErrorKind::Unavailable, operation, message).with_outcome(outcome).with("database", address)
    }
}

impl Stalls {
    /// Creates an instance that gives each request `timeout`.
    pub fn new(env: Env, timeout: Duration) -> Self {
        Self { env, timeout, latest: tokio::sync::Mutex::default(), reporter: Reporter::default() }
    }

    /// Awaits `request` until the timeout. After half of the timeout, `diagnose` runs concurrently, and should use another
    /// connection. If it finds a cause, the timeout is shortened by a quarter. The cause is also reported as a
    /// [warning](crate::warnings), because the caller may give up earlier.
    ///
    /// # Cancel safety
    /// Dropping the future drops the diagnosis, and so does returning.
    pub async fn in_time<T, D: Future<Output = Option<Finding>>>(
        &self,
        mut request: Pin<&mut impl Future<Output = T>>,
        diagnose: impl FnOnce() -> D,
    ) -> Result<T, Stall> {
        let (clock, sent) = (&self.env.clock, self.env.now());
        if let Some(answer) = clock.in_time(sent + self.timeout / 2, &mut request).await {
            return Ok(answer);
        }
        // Boxed, because this large future would otherwise be part of every request's future.
        Box::pin(async move {
            let mut rest = std::pin::pin!(clock.in_time(sent + self.timeout, request));
            let cause = tokio::select! {
                biased;
                answer = &mut rest => return answer.ok_or(Stall { cause: None }),
                cause = self.cause(diagnose()) => cause.map(Box::new),
            };
            // Fail early if the cause is known. By default a try has the same timeout, so its own error, which names no
            // cause, would otherwise come first.
            let until = sent + if cause.is_some() { self.timeout / 4 * 3 } else { self.timeout };
            clock.in_time(until, rest).await.flatten().ok_or(Stall { cause })
        })
        .await
    }

    /// Requests that are overdue together share one diagnosis.
    async fn cause(&self, diagnosis: impl Future<Output = Option<Finding>>) -> Option<Finding> {
        let mut latest = self.latest.lock().await;
        if self.env.now() >= latest.0 {
            *latest = (self.env.now() + self.timeout / 2, None);
            latest.1 = diagnosis.await;
            match &latest.1 {
                Some(finding) => self.reporter.warn(finding.clone()),
                None => self.reporter.clear(),
            }
        }
        latest.1.clone()
    }
}
