//! Ends a `run` that would wait for a lock that one of its own ancestors holds.
//!
//! Each command gets the holds of all enclosing runs in the variable `LEASEHOLD_ANCESTORS`. A nested run checks them against
//! the engine's listing, because the same name on another engine is another lock, and a program such as `at` keeps variables
//! after the hold has ended.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::process::Command;
use std::time::Duration;

use leasehold::{CAPACITY_MAX, ClaimView, Lease, Name, Token};
use leasehold_core::FoundReservation;
use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;

use super::plan::{Mode, Plan};
use super::refused::inspect;
use super::session::Session;
use crate::exit::{BUSY, End, Failure, USAGE};
use crate::output::{error, printable, span, warning_even_if_quiet};
use crate::verbose;
use crate::view::View;

const VARIABLE: &str = "LEASEHOLD_ANCESTORS";
pub(super) const REMEDY: &str = "remove one of the two calls, or give the inner one another name";
/// How often a nested run checks the waiters ahead of it.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a nested run stays queued behind a waiter that the run's ancestor blocks. That waiter may have a timeout and
/// leave.
const BLOCKED_MAX: Duration = Duration::from_secs(60);
/// How many parent processes are searched for the variable.
const PARENTS_MAX: usize = 64;

/// The hold of an enclosing `run` or `elect`.
#[derive(serde::Serialize, serde::Deserialize)]
struct Ancestor {
    name: String,
    token: u64,
    pid: i32,
    /// A hash of the engine's location.
    engine: u64,
    weight: u32,
    capacity: u32,
    is_job: bool,
    /// Whether it works under a reservation, and waits for the [parts](super::under) of that work.
    #[serde(default)]
    has_parts: bool,
}

/// An enclosing run that works under a reservation.
#[derive(Clone, Copy)]
pub(crate) struct Outer {
    pub(crate) pid: i32,
    /// Whether this run may be a part of its work. A part has no parts itself.
    pub(super) has_parts: bool,
}

/// Passes this hold and those of the ancestors on to a command.
pub(super) fn export(plan: &Plan, lease: &Lease, command: &mut Command) {
    let (weight, capacity) = share(plan.mode);
    let mut all = ancestors();
    let is_same_hold = |one: &Ancestor| one.is_under(lease.name(), lease.token());
    all.push(Ancestor {
        name: lease.name().to_string(),
        token: lease.token().get(),
        pid: Pid::this().as_raw(),
        engine: engine_hash(plan),
        weight,
        capacity,
        is_job: plan.job.is_some(),
        has_parts: plan.reservation.is_some() && !all.iter().any(is_same_hold),
    });
    command.env(VARIABLE, serde_json::to_string(&all).expect("texts and numbers can always be serialized"));
}

/// If this run cannot get the lock while its ancestors hold it, prints that and returns how the process ends.
pub(super) async fn refuse(session: &Session) -> Option<End> {
    let plan = &session.plan;
    let ((weight, capacity), mut pid) = (share(plan.mode), 0);
    if let Some(under) = session.under.get() {
        pid = under.outer.get().filter(|outer| !outer.has_parts)?.pid;
    }
    for name in plan.locks().iter().filter(|_| session.under.get().is_none()) {
        let (holding, _) = holding(session, name).await?;
        if holding.iter().all(|ancestor| ancestor.capacity == capacity) && fits(&holding, weight, capacity) {
            return None;
        }
        pid = holding[0].pid;
    }
    error(format_args!(
        "`{}` is busy: this runs inside a command that holds it (leasehold's process {pid}), so it can never be acquired; {REMEDY}",
        plan.name
    ));
    let is_job = plan.job.is_some() || ancestors().iter().any(|ancestor| ancestor.is_job);
    Some(match plan.conflict_exit_code {
        _ if plan.wait == Duration::MAX => End::Code(USAGE),
        // Do not exit with 0 here, because a job would record the skipped work as a success.
        0 if is_job => End::Code(BUSY),
        code => End::Skipped(code),
    })
}

/// Resolves once a run without a timeout has been queued for too long behind a waiter that itself waits for the run's ancestor.
/// That happens to a `--shared` run inside another `--shared` run, if a writer has queued between them.
pub(super) async fn deadlock(session: &Session) -> Failure {
    let (plan, clock) = (&session.plan, session.client.clock());
    if plan.wait != Duration::MAX || session.under.get().is_some() {
        return std::future::pending().await;
    }
    if !plan.members.is_empty() {
        clock.sleep_until(clock.now() + POLL_INTERVAL).await;
        warn_of_held_member(session).await;
        return std::future::pending().await;
    }
    let mut since = None;
    loop {
        clock.sleep_until(clock.now() + POLL_INTERVAL).await;
        let Some((holding, view)) = holding(session, &plan.name).await else { break };
        let waiting = view.map(|view| view.waiting).unwrap_or_default();
        let mut ahead = waiting.iter().take_while(|claim| Some(claim.id) != verbose::queued());
        let Some(blocker) = ahead.find(|claim| !fits(&holding, claim.weight, share(plan.mode).1)) else {
            since = None;
            continue;
        };
        let cause = format!(
            "this runs inside a command that holds `{}`, and is queued behind {}, which waits for that command",
            plan.name,
            printable(&blocker.meta.owner)
        );
        if since.is_none() {
            warning_even_if_quiet(format_args!("{cause}; giving up in {}", span(BLOCKED_MAX)));
        }
        if clock.now() >= *since.get_or_insert(clock.now()) + BLOCKED_MAX {
            return Failure::new(USAGE, format!("{cause}; {REMEDY}"));
        }
    }
    std::future::pending().await
}

/// Warns if an ancestor holds a member of this pool. It is only a warning, because a deadlock also needs the other members'
/// holders to be waiting, and this process cannot see that.
async fn warn_of_held_member(session: &Session) {
    let held = ancestors();
    for name in session.plan.members.iter().filter(|name| held.iter().any(|one| one.name == name.as_str())) {
        if holding(session, name).await.is_some() {
            return warning_even_if_quiet(format_args!(
                "this waits for a further member inside a command that holds `{name}`, which deadlocks if the other holders do the \
                 same; set `--wait`, or run such commands under one more lock"
            ));
        }
    }
}

/// The ancestors that hold this lock, if there are any, and its queue if the engine lists that.
async fn holding(
    Session { client, info, plan, .. }: &Session,
    name: &Name,
) -> Option<(Vec<Ancestor>, Option<View>)> {
    let mut holding = ancestors();
    holding.retain(|ancestor| ancestor.name == name.as_str());
    if holding.is_empty() {
        return None;
    }
    let view = inspect(client, name).await;
    holding.retain_mut(|ancestor| match &view {
        Some(view) if !info.own_queues => {
            let claim = view.holders.iter().find(|claim| ancestor.owns(claim));
            // A run under a reservation does not pass on whether that is only for some permits.
            if let Some((claim, capacity)) = claim.zip(view.capacity)
                && claim.weight < capacity
            {
                (ancestor.weight, ancestor.capacity) = (claim.weight, capacity);
            }
            claim.is_some()
        }
        Some(view) if view.holders.is_empty() => false,
        // Engines whose locks belong to database sessions list no tokens, and a listing can fail. In those cases, assume that
        // the ancestor holds the lock if it uses the same engine and is still alive.
        _ => ancestor.engine == engine_hash(plan) && is_alive(ancestor.pid),
    });
    (!holding.is_empty()).then_some((holding, view))
}

impl Ancestor {
    /// Whether this claim is the ancestor's. Two engines can issue the same token, so the owner must match too. A revoked
    /// claim does not count, because it ends whatever its command does.
    fn owns(&self, claim: &ClaimView) -> bool {
        // A reservation has the owner that made it, and outlasts the run.
        let is_reserved = claim.meta.is_reservation() && is_alive(self.pid);
        claim.token == Token::new(self.token)
            && (is_reserved || claim.meta.owner.ends_with(&format!(":{}", self.pid)))
            && !claim.revoked
    }

    fn is_under(&self, name: &Name, token: Token) -> bool {
        self.name == name.as_str() && self.token == token.get() && is_alive(self.pid)
    }
}

fn is_alive(pid: i32) -> bool {
    kill(Pid::from_raw(pid), None) != Err(Errno::ESRCH)
}

/// The lock and the token of the nearest enclosing run that has one of these locks.
pub(super) fn nearest_of(locks: &[Name]) -> Option<(&Name, Token)> {
    ancestors()
        .iter()
        .rev()
        .filter(|one| is_alive(one.pid))
        .find_map(|one| Some((locks.iter().find(|name| name.as_str() == one.name)?, Token::new(one.token)?)))
}

/// The nearest enclosing run that works under this reservation, if the engine lists one of the enclosing runs as its worker.
pub(crate) async fn worker_above(found: &FoundReservation) -> leasehold::Result<Option<Outer>> {
    let mut above = ancestors();
    above.retain(|one| one.is_under(found.name(), found.token()));
    let Some(nearest) = above.last() else { return Ok(None) };
    let worker = found.view().await?.worker.unwrap_or_default();
    let is_listed = above.iter().any(|one| worker.ends_with(&format!(":{}", one.pid)));
    // The outer run can stop only its descendants, and a program such as `at` passes the variable to other processes.
    let is_descendant = !cfg!(target_os = "linux") || parents().any(|pid| pid == nearest.pid.to_string());
    Ok(is_listed.then_some(Outer { pid: nearest.pid, has_parts: nearest.has_parts && is_descendant }))
}

fn fits(holding: &[Ancestor], weight: u32, capacity: u32) -> bool {
    holding.iter().fold(weight, |sum, ancestor| sum.saturating_add(ancestor.weight)) <= capacity
}

/// Returns how much of the lock a holder in this mode takes (its weight), and how much there is in total (the capacity).
pub(super) fn share(mode: Mode) -> (u32, u32) {
    match mode {
        Mode::Exclusive => (CAPACITY_MAX, CAPACITY_MAX),
        Mode::Shared => (1, CAPACITY_MAX),
        Mode::Permits(permits) => (permits.wanted, permits.of),
    }
}

fn engine_hash(plan: &Plan) -> u64 {
    let mut hasher = DefaultHasher::new();
    plan.engine.location().hash(&mut hasher);
    hasher.finish()
}

fn ancestors() -> Vec<Ancestor> {
    let text = std::env::var(VARIABLE).ok().or_else(variable_of_a_parent);
    text.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
}

/// Reads `LEASEHOLD_ANCESTORS` from the nearest parent process that has it, because `sudo` and `env -i` remove it from this
/// one. That works on Linux, for root and for the parent's own user.
fn variable_of_a_parent() -> Option<String> {
    parents().find_map(|pid| {
        let variables = std::fs::read(format!("/proc/{pid}/environ")).ok()?;
        let value = |entry: &str| Some(entry.strip_prefix(VARIABLE)?.strip_prefix('=')?.to_owned());
        String::from_utf8_lossy(&variables).split('\0').find_map(value)
    })
}

/// The ids of this process's parent, of its parent, and so on. Only Linux shows more than the first.
fn parents() -> impl Iterator<Item = String> {
    let parents = std::iter::successors(Some(Pid::parent().to_string()), |pid| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        status.lines().find_map(|line| Some(line.strip_prefix("PPid:")?.trim().to_owned()))
    });
    parents.take(PARENTS_MAX)
}
