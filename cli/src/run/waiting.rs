//! What a user sees while `leasehold run` waits: who holds the lock, and how many are ahead.

use std::convert::Infallible;
use std::io::IsTerminal;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use indicatif::{ProgressBar, ProgressStyle};
use leasehold::ClaimId;
use leasehold_core::engine::describe_holders;

use super::program::command_problem;
use super::session::Session;
use crate::output::{harmless, is_quiet, note, span_rounded_up};
use crate::verbose;
use crate::view::{View, kept_for, look};

/// How long to wait before showing progress. Most waits are shorter.
const SILENT: Duration = Duration::from_secs(1);
/// How often the status on a terminal is refreshed.
const LOOK: Duration = Duration::from_secs(2);
/// How often the spinner turns.
const TURN: Duration = Duration::from_millis(100);

/// Reports progress for as long as this future is polled. It never completes.
pub(super) async fn tell(session: &Session) -> Infallible {
    let Session { client, plan, .. } = session;
    if is_quiet() {
        return std::future::pending().await;
    }
    let clock = client.clock();
    clock.sleep_until(clock.now() + SILENT).await;
    if let Some(problem) = command_problem(&plan.command) {
        note(problem);
    }
    // Show no spinner with `--verbose`, because the log and the spinner would overwrite each other.
    let is_animated = !verbose::is_on() && std::io::stderr().is_terminal() && motion_wanted();
    let Some(spinner) = is_animated.then(Spinner::start).flatten() else {
        note(sentence(session).await);
        return std::future::pending().await;
    };
    loop {
        spinner.say(harmless(sentence(session).await));
        clock.sleep_until(clock.now() + LOOK).await;
    }
}

/// Whether the environment allows animation and colour.
fn motion_wanted() -> bool {
    anstream::AutoStream::choice(&std::io::stderr()) != anstream::ColorChoice::Never
}

async fn sentence(session: &Session) -> String {
    let Session { client, info, plan, .. } = session;
    let name = &plan.name;
    if !plan.members.is_empty() {
        return format!("waiting for a free member of `{name}`; `leasehold ls {name}/` lists the holders");
    }
    if session.under.get().is_some() {
        return format!("waiting for another command under this reservation of `{name}`");
    }
    match look(client, name).await {
        Ok(view) => described(&view, verbose::queued(), client.owner(), info.dead_ttls),
        // Only the status is unavailable. The wait continues for as long as the client keeps retrying.
        Err(failure) => format!("waiting for `{name}`; cannot read its queue: {}", failure.message),
    }
}

fn described(view: &View, id: Option<ClaimId>, owner: &str, dead_ttls: u32) -> String {
    let name = &view.name;
    // Find this process's claim by its id. Two processes can have the same owner label, so the label is only a fallback, for a
    // quorum engine that lists the claim under another id.
    let by_owner = || view.waiting.iter().rposition(|claim| &*claim.meta.owner == owner);
    let position = view.waiting.iter().position(|claim| Some(claim.id) == id).or_else(by_owner);
    // The server has granted the lock to this process, but a replica does not have that yet.
    if position.is_none() && view.holders.iter().any(|claim| &*claim.meta.owner == owner) {
        return format!("waiting for the engine to confirm `{name}`");
    }
    let ahead = position.unwrap_or(view.waiting.len());
    let read_at = view.read_at.duration_since(UNIX_EPOCH).unwrap_or_default();
    let holders = describe_holders(&view.holders, read_at.as_micros() as u64);
    let held = if holders.is_empty() { String::new() } else { format!(", held by {holders}") };
    // Show when the lock expires, because until then a crashed holder looks the same as a long hold.
    let renewed = view.holders.iter().filter(|claim| !claim.minimum_hold && !claim.meta.is_reservation());
    let dead = match renewed.map(|claim| kept_for(claim.ttl_left, dead_ttls)).max() {
        Some(left) if !left.is_zero() => format!("; expires within {} unless renewed", span_rounded_up(left)),
        _ => String::new(),
    };
    format!("waiting for `{name}`{held}{dead}; {ahead} ahead in the queue")
}

/// A spinner that runs on its own thread. A terminal that is paused, as by Ctrl-S, blocks any thread that writes to it, and
/// the main thread must keep renewing the lock.
struct Spinner {
    /// Sends new text to the spinner's thread. Setting it to `None` stops that thread.
    says: Option<SyncSender<String>>,
    gone: Receiver<Infallible>,
}

impl Spinner {
    /// `None` if the thread cannot start.
    fn start() -> Option<Self> {
        let ((says, said), (alive, gone)) = (sync_channel(1), sync_channel(0));
        let spin = move || {
            let _alive = alive;
            turn(&said);
        };
        thread::Builder::new().name("spinner".into()).spawn(spin).ok()?;
        Some(Self { says: Some(says), gone })
    }

    fn say(&self, text: String) {
        // If the previous text has not been shown yet, drop this one, because it would be out of date by the time it is
        // shown.
        let _ = self.says.as_ref().map(|says| says.try_send(text));
    }
}

fn turn(said: &Receiver<String>) {
    let bar = ProgressBar::new_spinner().with_elapsed(SILENT);
    if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} ({elapsed})") {
        bar.set_style(style);
    }
    loop {
        match said.recv_timeout(TURN) {
            Ok(text) => bar.set_message(text),
            Err(RecvTimeoutError::Timeout) => bar.tick(),
            Err(RecvTimeoutError::Disconnected) => return bar.finish_and_clear(),
        }
    }
}

impl Drop for Spinner {
    /// Waits briefly for the spinner to erase itself before the command writes to the terminal.
    fn drop(&mut self) {
        self.says = None;
        let _ = self.gone.recv_timeout(TURN);
    }
}
