//! Reports claims, waits and engine requests to the client's observers.

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::claim::ClaimRef;
use crate::client::Shared;
use crate::client::hold::{Hold, Reported};
use crate::clock::Moment;
use crate::engine::{Batch, EngineInfo};
use crate::error::{Error, ErrorKind, Result};
use crate::mark::Mark;
use crate::name::Name;
use crate::observe::{EngineRequest, Event, Observer, OnWaitEnd, Wait, WaitOutcome, What};
use crate::sync::Unpoisoned;

impl Shared {
    pub(super) fn is_observed(&self) -> bool {
        !self.observers.is_empty()
    }

    fn observers_of(&self, name: &Name) -> &[Arc<dyn Observer>] {
        if self.is_observed() && !name.is_companion() { &self.observers } else { &[] }
    }

    /// Reports each warning of an engine or a route once.
    pub(super) fn report_warnings(&self, info: &EngineInfo) {
        for warning in &info.warnings {
            let mut warned = self.warned.lock().unpoisoned();
            if !warned.contains(warning) {
                warned.insert(warning.clone());
                drop(warned);
                self.observers.iter().for_each(|observer| observer.observe_warning(warning));
            }
        }
    }

    /// Logs a message about an election campaign. If it is a warning and no observer logs it, it goes to the process's
    /// warning handler.
    pub(crate) fn log_campaign(&self, message: &str, is_warning: bool) {
        let loggers = self.observers.iter().filter(|observer| observer.log_campaign(message, is_warning));
        if loggers.count() == 0 && is_warning {
            crate::warnings::emit(&message);
        }
    }

    /// Reports an event of a claim.
    pub(crate) fn report(&self, claim: &ClaimRef, what: What) {
        for observer in self.observers_of(&claim.name) {
            observer.observe(&Event { name: &claim.name, id: claim.id, what });
        }
    }

    /// Reports that a claim is now waiting or held. The next call of [`report_end`](Self::report_end) reports the end of
    /// that phase.
    pub(super) fn report_begin(&self, hold: &Hold, what: What, reported: Reported) {
        if self.is_observed() {
            hold.state().reported = Reported::Nothing;
            self.report(hold.key(), what);
            // Set last, so that an observer that panics is not called again during the unwinding.
            hold.state().reported = reported;
        }
    }

    /// Reports the end of a wait or hold, unless it has been reported. `released` says that a hold was released in time.
    pub(crate) fn report_end(&self, hold: &Hold, now: Moment, released: bool) {
        self.report_taken(hold, self.take_unreported(hold, now), released);
    }

    /// If the end of the claim's wait or hold has not been reported yet, returns which of the two it is and how long it has
    /// lasted. This clears `reported`, so afterwards only the caller of this method can report that end.
    pub(super) fn take_unreported(&self, hold: &Hold, now: Moment) -> (Reported, Duration) {
        if !self.is_observed() {
            return (Reported::Nothing, Duration::ZERO);
        }
        let mut state = hold.state();
        (take(&mut state.reported), now.since(state.started))
    }

    pub(super) fn report_taken(&self, hold: &Hold, (reported, span): (Reported, Duration), released: bool) {
        match reported {
            Reported::Nothing => {}
            Reported::Waits => self.report(hold.key(), What::Withdrawn { waited: span }),
            Reported::Holds if released => {
                self.report(hold.key(), What::Released { held: span });
                if hold.token_unread.load(Relaxed) {
                    self.report(hold.key(), What::TokenUnread);
                }
            }
            Reported::Holds => self.report_loss(hold, span),
        }
    }

    fn report_loss(&self, hold: &Hold, held: Duration) {
        let (claim, reason) = (hold.key(), hold.state().loss_reason());
        for observer in self.observers_of(&claim.name) {
            observer
                .observe_loss(&Event { name: &claim.name, id: claim.id, what: What::Lost { held } }, &reason);
        }
    }

    /// Reports a request that has just ended. `answers` is `None` if the reply did not come in time.
    pub(super) fn report_request<T>(
        &self,
        verb: &'static str,
        sent: Moment,
        answers: Option<&Batch<Result<T>>>,
    ) {
        if !self.is_observed() {
            return;
        }
        let error = answers.map_or(Some(ErrorKind::Unavailable), |answers| {
            answers.iter().find_map(|answer| answer.as_ref().err().map(Error::kind))
        });
        let request =
            EngineRequest { verb, duration: self.env.now().since(sent), error, limits: self.gate.limits() };
        self.observers.iter().for_each(|observer| observer.request_ended(&request));
    }
}

/// Reports one call that acquires a lock to the observers. If this is dropped before `end`, the call is reported as
/// withdrawn.
pub(super) struct WaitReport<'a> {
    shared: &'a Shared,
    /// The observers to notify. Empty once the end of the call has been reported.
    observers: &'a [Arc<dyn Observer>],
    on_end: Vec<OnWaitEnd>,
    name: &'a Name,
    began: Moment,
    /// The process-wide number of this wait, or 0 until the call has to queue.
    number: u64,
}

impl<'a> WaitReport<'a> {
    pub(super) fn begin(shared: &'a Shared, name: &'a Name, began: Moment) -> Self {
        let observers = shared.observers_of(name);
        let on_end = observers.iter().filter_map(|observer| observer.wait_began(name)).collect();
        Self { shared, observers, on_end, name, began, number: 0 }
    }

    pub(super) fn queued(&mut self) {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        if self.number == 0 && !self.observers.is_empty() {
            self.number = NEXT.fetch_add(1, Relaxed);
            self.observers.iter().for_each(|observer| observer.wait_queued(self.name, self.number));
        }
    }

    pub(super) fn end(&mut self, outcome: WaitOutcome<'_>) {
        if !self.observers.is_empty() && !self.shared.is_forked() {
            self.end_after(outcome, self.shared.env.now().since(self.began));
        }
    }

    /// Like [`end`](Self::end), without reading the clock.
    pub(super) fn end_after(&mut self, outcome: WaitOutcome<'_>, waited: Duration) {
        let overloaded = matches!(outcome, WaitOutcome::Failed(error) if error.has_mark(Mark::HeldBack));
        let wait = Wait {
            name: self.name,
            outcome,
            waited,
            queued: self.number != 0,
            overloaded,
            number: self.number,
        };
        take(&mut self.observers).iter().for_each(|observer| observer.wait_ended(&wait));
        take(&mut self.on_end).into_iter().for_each(|on_end| on_end(&wait));
    }
}

impl Drop for WaitReport<'_> {
    fn drop(&mut self) {
        self.end(WaitOutcome::Withdrawn);
    }
}
