//! Explains why the lock was not acquired.

use std::time::Duration;

use leasehold::{CAPACITY_MAX, Client, Error, ErrorKind, Name};
use leasehold_core::engine::describe_holders;

use super::nested::REMEDY;
use super::plan::Mode;
use super::session::Session;
use crate::exit::{End, Failure, USAGE};
use crate::output::{error, span, warning_even_if_quiet};
use crate::verbose;
use crate::view::{View, look};

/// How long the engine gets to supply the details of an error message.
const INSPECT_MAX: Duration = Duration::from_secs(5);

/// Why a valid request did not get the lock: other callers have it, or its queue is full.
pub(super) enum Busy {
    Held,
    QueueFull(Error),
}

/// Reports a busy lock. With `--conflict-exit-code 0`, that is not an error.
pub(super) async fn busy(session: &Session, busy: Busy) -> End {
    let Session { client, plan, .. } = session;
    let message = match busy {
        Busy::Held => held(session).await,
        Busy::QueueFull(error) => error.report(),
    };
    if plan.conflict_exit_code == 0 {
        verbose::info(message);
        // Warn if an ancestor process holds the lock. The module `nested` detects only enclosing `leasehold` commands, not a
        // program that holds the lock through a library. Jobs are left out, because they have their own warnings.
        if plan.job.is_none() && client.is_held_by_ancestor(&plan.name).await {
            warning_even_if_quiet(format_args!(
                "the command was skipped, because an ancestor of this process holds `{}`; {REMEDY}",
                plan.name
            ));
        }
    } else {
        error(message);
    }
    End::Skipped(plan.conflict_exit_code)
}

/// Names the lock's holders.
async fn held(Session { client, plan, under, .. }: &Session) -> String {
    let name = &plan.name;
    let waited = if plan.wait.is_zero() { String::new() } else { format!(" after {}", span(plan.wait)) };
    if !plan.members.is_empty() {
        return format!("every member of `{name}` is busy{waited}; `leasehold ls {name}/` lists the holders");
    }
    if under.get().is_some() {
        return format!("`{name}` is busy{waited}: another command runs under this reservation");
    }
    let is_printed = plan.conflict_exit_code != 0 || verbose::is_on();
    let holders = if is_printed {
        let read_at = client.clock().wall_micros();
        inspect(client, name).await.map(|view| describe_holders(&view.holders, read_at))
    } else {
        None
    };
    let held =
        holders.filter(|all| !all.is_empty()).map(|all| format!(": held by {all}")).unwrap_or_default();
    format!("`{name}` is busy{waited}{held}")
}

/// Converts a failed request. Adds the command-line option to change, which the library cannot know.
pub(crate) async fn failed(session: &Session, error: Error) -> Failure {
    let Session { client, info, plan, .. } = session;
    match error.kind() {
        ErrorKind::InvalidInput if !(info.ttl_min..=info.ttl_max).contains(&plan.timing.ttl) => {
            let (ttl, min, max) = (span(plan.timing.ttl), span(info.ttl_min), span(info.ttl_max));
            let message =
                format!("`--ttl` is {ttl}, but the engine `{}` accepts {min} to {max}", info.engine);
            Failure::new(USAGE, message)
        }
        ErrorKind::Refused if plan.members.is_empty() => {
            let capacity = inspect(client, &plan.name).await.and_then(|view| view.capacity);
            let mut failure = Failure::from(error);
            if let Some(tip) = capacity.and_then(|capacity| capacity_tip(plan.mode, capacity)) {
                failure.message.push_str(&format!("\n  tip: {tip}"));
            }
            failure
        }
        _ => error.into(),
    }
}

/// The option that matches a lock that is in use with `capacity`; `None` if `mode` matches it already.
fn capacity_tip(mode: Mode, capacity: u32) -> Option<String> {
    Some(match (mode, capacity) {
        (Mode::Permits(permits), _) if permits.of == capacity => return None,
        (Mode::Exclusive | Mode::Shared, CAPACITY_MAX) => return None,
        (Mode::Permits(_), CAPACITY_MAX) => "omit `--permits`, or replace it with `--shared`".into(),
        (_, 1) => "use `--permits 1/1` to take it as a mutex".into(),
        (_, n) => format!("use `--permits 1/{n}` to take one permit, or `--permits {n}/{n}` to take all"),
    })
}

/// The lock's queue, if the engine lists it in time.
pub(super) async fn inspect(client: &Client, name: &Name) -> Option<View> {
    let clock = client.clock();
    clock.in_time(clock.now() + INSPECT_MAX, look(client, name)).await?.ok()
}
