//! What `run` and `elect` both do: connect, run the command under a lease, and shut the client down.

use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use leasehold::{Client, EngineInfo, Lease, Moment};

use super::guarded::Guarded;
use super::loss::lost;
use super::plan::Plan;
use super::under::Under;
use crate::engine::{LEAVE_PATIENCE, leave, runtime};
use crate::exit::{End, Failure, LOST};
use crate::guardian::adopt_orphans;
use crate::outage::reach;
use crate::output::span;
use crate::signals::{Blocked, Either, Signals};
use crate::verbose;

/// How long the engine gets to confirm the release of a lock that was lost.
const LOST_PATIENCE: Duration = Duration::from_secs(1);

/// The same under a reservation, where several requests follow that free the lock if the reservation has been ended.
const ENDED_PATIENCE: Duration = Duration::from_secs(15);

/// A plan and its connected engine.
pub(crate) struct Session {
    pub(crate) plan: Plan,
    pub(crate) client: Client,
    /// The features of the engine that has the plan's lock.
    pub(super) info: EngineInfo,
    pub(crate) signals: Signals,
    /// The time left to wait for the lock, after the time that connecting took.
    pub(super) wait: Duration,
    /// Whether the command was started under the latest lease.
    pub(super) ran: Cell<bool>,
    /// Whether the command runs now, and its guardian is not stopping it.
    pub(crate) running: Arc<AtomicBool>,
    pub(super) under: OnceCell<Under>,
}

impl Session {
    /// Connects, does `work`, and shuts the client down.
    pub(crate) fn with(
        mut plan: Plan,
        work: impl AsyncFnOnce(&Self) -> Result<End, Failure>,
    ) -> Result<End, Failure> {
        let blocked = Blocked::new().map_err(Failure::internal("signals"))?;
        // If the guardian dies, its descendants become this process's children, and are killed.
        adopt_orphans().map_err(Failure::internal("subreaper"))?;
        let (runtime, mut patience) = (runtime()?, LEAVE_PATIENCE);
        let end = runtime.block_on(async {
            let mut signals = blocked.listen().map_err(Failure::internal("signals"))?;
            signals.survives_reload = plan.survives_reload;
            let (client, info, spent) = match signals
                .or(reach(&plan.engine, &plan.locks()[0], plan.reach))
                .await
                .map_err(Failure::internal("signals"))?
            {
                Either::Done(reached) => reached?,
                Either::Interrupted(signal) => return Ok(End::Signal(signal)),
            };
            let wait = plan.wait.saturating_sub(spent);
            adopt_service_ttl(&mut plan, &client, &info)?;
            let (ran, running, under) = Default::default();
            let session = Self { plan, client, info, signals, wait, ran, running, under };
            let end = work(&session).await;
            // Wait less for the release of a lost lock: a supervisor waits for this process before it restarts the command,
            // and a lost lock expires soon anyway. The exception is a command that never started, whose minimum hold would
            // not expire soon.
            if session.ran.get() && end.as_ref().is_err_and(|failure| failure.code == LOST) {
                patience = if session.under.get().is_some() { ENDED_PATIENCE } else { LOST_PATIENCE };
            }
            leave(&session.client, &session.signals, patience).await;
            end
        });
        // A DNS lookup may still be running, and cannot be cancelled.
        runtime.shutdown_timeout(patience);
        end
    }

    /// Awaits `work`, unless a signal that ends the process arrives first.
    pub(crate) async fn or_signal<T>(&self, work: impl Future<Output = T>) -> Result<Either<T>, Failure> {
        self.signals.or(work).await.map_err(Failure::internal("signals"))
    }

    /// Runs the command under a lease, and returns when only detached processes can be left. When `stop` resolves, the command
    /// gets SIGTERM and its grace period, and the result is the command's own exit status. `began` is when the lock was
    /// acquired.
    pub(crate) async fn supervise(
        &self,
        lease: &Lease,
        began: Moment,
        stop: impl Future<Output = ()>,
    ) -> Result<End, Failure> {
        self.ran.set(false);
        let timing = self.plan.timing;
        // After a handoff, the holder has only the rest of its short waiter's lease. Wait for the renewal to the full TTL,
        // which follows at once.
        let full = async {
            while lease.remaining() < timing.lead() + timing.margin && lease.is_valid() {
                lease.renewed(lease.deadline()).await;
            }
        };
        if let Either::Interrupted(signal) = self.or_signal(full).await? {
            return Ok(End::Signal(signal));
        }
        if !lease.is_valid() {
            return Err(lost(lease, "before the command was started", None));
        }
        verbose::info(format_args!(
            "starting the command; TTL {}, grace period {}",
            span(timing.ttl),
            span(timing.grace)
        ));
        let mut guarded = Guarded::start(lease, began, self)?;
        let end = guarded.see_to_its_end(self, stop).await;
        self.ran.set(guarded.ran);
        if self.plan.job.is_some() {
            // A signal to the whole process group can end the command before this process has read it.
            self.signals.read_pending().await;
        }
        // Report the loss explicitly. The command is stopped before the deadline, so observers would otherwise see an
        // ordinary release.
        if end.as_ref().is_err_and(|failure| failure.code == LOST) {
            lease.report_lost();
        }
        end
    }
}

/// If the engine is a lock service and `--ttl` was not given, adopts the service's default TTL: that of the name's route,
/// capped at the limit of the bearer token. `info` describes the engine of the plan's lock.
fn adopt_service_ttl(plan: &mut Plan, client: &Client, info: &EngineInfo) -> Result<(), Failure> {
    if plan.times.ttl.is_none() && info.is_service {
        let route = client.engine().router().map(|router| router.route(&plan.locks()[0])).transpose()?;
        let (default, max) = route.map_or((None, None), |route| (route.ttl, route.max_ttl));
        let ttl = default.unwrap_or(plan.timing.ttl).min(max.unwrap_or(Duration::MAX)).min(info.ttl_max);
        plan.timing = plan.times.with_default(ttl, "the lock service")?;
    }
    Ok(())
}
