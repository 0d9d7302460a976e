//! Starts a guardian, which starts a command.

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::time::Duration;

use leasehold::{Lease, Moment};
use tokio::net::unix::pipe::{Receiver, Sender};
use tokio::signal::unix::{SignalKind, signal};

use super::job_args::JobPlan;
use super::plan::Plan;
use crate::exit::Failure;
use crate::guardian::{Ending, Incoming, LeftOpen, Leftovers, Report};
use crate::history::timestamp;

/// The arguments with which a guardian is started; see its [task](crate::guardian::Task).
pub(crate) struct Launch<'a> {
    pub(crate) words: &'a [OsString],
    pub(crate) deadline: Moment,
    pub(crate) grace: Duration,
    pub(crate) margin: Duration,
    /// The process group that the command joins. With 0, the command stays in the guardian's group.
    pub(crate) group: i32,
    pub(crate) leftovers: Leftovers,
    pub(crate) has_parts: bool,
    pub(crate) next_run: Option<Moment>,
}

/// A running guardian and its pipes.
pub(crate) struct Launched {
    pub(super) guardian: Child,
    pub(super) news: Sender,
    /// A copy of the guardian's read end of the pipe `news`, used to check whether the guardian has read all messages. On
    /// macOS, only the read end can tell how many bytes are unread.
    pub(super) news_end: io::PipeReader,
    pub(super) reports: Receiver,
}

impl Launch<'_> {
    /// Starts the guardian, with the environment of a command under this lease.
    pub(crate) fn spawn(
        self,
        plan: &Plan,
        lease: &Lease,
        configure: impl FnOnce(&mut Command),
    ) -> Result<Launched, Failure> {
        let failed = Failure::internal::<io::Error>;
        let (news_end, news) = io::pipe().map_err(failed("pipe"))?;
        let (reports, reports_end) = io::pipe().map_err(failed("pipe"))?;
        let news_copy = LeftOpen::copy(&news_end).map_err(failed("pipe"))?;
        let reports_copy = LeftOpen::copy(&reports_end).map_err(failed("pipe"))?;
        // Do every fallible step before spawning the guardian, because the guardian starts the command.
        let news = Sender::from_owned_fd(OwnedFd::from(news)).map_err(failed("pipe"))?;
        let reports = Receiver::from_owned_fd(OwnedFd::from(reports)).map_err(failed("pipe"))?;
        // On Linux this still names the running program after an upgrade has replaced its file.
        let program =
            if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { std::env::current_exe() };
        let mut guardian = Command::new(program.map_err(failed("cannot find this program"))?);
        configure(&mut guardian);
        super::nested::export(plan, lease, &mut guardian);
        if let Some(member) = super::pool::member(&plan.name, lease.name()) {
            guardian.env("LEASEHOLD_MEMBER", member);
        }
        if let Some(time) = plan.job.as_ref().and_then(JobPlan::scheduled) {
            guardian.env("LEASEHOLD_SCHEDULED_TIME", timestamp(time));
        }
        if plan.command.no_engine_env {
            plan.engine.withhold(&mut guardian);
        } else {
            plan.engine.export(&mut guardian);
        }
        // Install a handler for SIGCHLD. If this process inherited an ignored SIGCHLD, the guardian would inherit that too, and
        // miss the command's exit. A handler, in contrast, is reset to the default action by `exec`.
        let _handler = signal(SignalKind::child()).map_err(failed("signals"))?;
        let guardian = guardian
            .arg0("leasehold")
            .arg("guardian")
            .args(["--news", &news_copy.number().to_string()])
            .args(["--reports", &reports_copy.number().to_string()])
            .args(["--deadline", &self.deadline.as_nanos().to_string()])
            .args(["--group", &self.group.to_string()])
            .args(["--grace-ms", &self.grace.as_millis().to_string()])
            .args(["--margin-ms", &self.margin.as_millis().to_string()])
            .arg(format!("--leftovers={:?}", self.leftovers))
            .args(self.has_parts.then_some("--has-parts"))
            .args(self.next_run.map(|time| format!("--next-run={}", time.as_nanos())))
            .arg("--")
            .args(self.words)
            .env("LEASEHOLD_NAME", lease.name().as_str())
            .env("LEASEHOLD_TOKEN", lease.token().to_string())
            .spawn()
            .map_err(failed("cannot start the guardian"))?;
        Ok(Launched { guardian, news, news_end, reports })
    }
}

impl Launched {
    /// Returns the pipe whose closing kills the command, and a future that reaps the guardian. The future yields how the
    /// command ended, or `None` if the command did not start or its guardian died.
    pub(crate) fn split(self) -> (Sender, impl Future<Output = Option<Ending>>) {
        let Self { mut guardian, news, reports, .. } = self;
        (news, async move {
            let ending = ending(&reports).await;
            let _ = guardian.wait();
            ending
        })
    }
}

/// Reads up to the guardian's last report, after which it exits.
async fn ending(reports: &Receiver) -> Option<Ending> {
    let mut incoming = Incoming::default();
    loop {
        reports.readable().await.ok()?;
        let is_open = incoming.fill(&mut NoWait(reports)).ok()?;
        while let Some(report) = incoming.next().ok()? {
            if let Report::Ended(ending) = report {
                return Some(ending);
            }
        }
        if !is_open {
            return None;
        }
    }
}

/// Reads the available bytes of a pipe without blocking.
pub(super) struct NoWait<'a>(pub(super) &'a Receiver);

impl Read for NoWait<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}
