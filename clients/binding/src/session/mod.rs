//! The API as JSON messages with integer handles, for Java and Node. `README.md` lists the messages.

mod fence;
mod handles;
mod message;
mod operations;
#[cfg(test)]
mod tests;
mod transactions;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Wake, Waker};
use std::time::Duration;

use crate::{
    Call, Failure, Hold, Level, LoginRequest, Process, Queue, Result, TestEngine, Transaction, queue,
};
use handles::Handles;
use leasehold_core::sync::Unpoisoned;
use message::{Answer, Event, Message, Response};
use operations::Client;

/// The queues of the open sessions. A warning that belongs to no client goes to the oldest.
static QUEUES: Mutex<Vec<Weak<Queue<Event>>>> = Mutex::new(Vec::new());

/// Turns a task's output into the call's result when the caller takes it. An acquired lock gets its handle only then, so
/// cancelling the call before that releases the lock.
type Output = Box<dyn FnOnce(&Session) -> Result<Answer> + Send>;

/// What an operation yields at once.
enum Started {
    Done(Answer),
    Call(u64),
}

/// The clients, calls and holds of one class loader or one JavaScript thread. Any thread may use it, and no method panics.
pub struct Session {
    process: &'static Process,
    events: Arc<Queue<Event>>,
    clients: Handles<Arc<Client>>,
    calls: Handles<Arc<Call<Output>>>,
    holds: Handles<Arc<Entry>>,
    logins: Arc<Handles<LoginRequest>>,
    test_engines: Handles<TestEngine>,
    transactions: Handles<Arc<Transaction>>,
}

struct Entry {
    hold: Hold,
    /// The task that sends the `lost` event for this hold, if the hold is watched.
    watch: Mutex<Option<Call<()>>>,
}

impl Session {
    /// Starts the process's runtime if need be. `wake` is called from any thread when there are new [events](Self::events), and
    /// never after [`close`](Self::close). It must neither block nor use the session.
    pub fn open(wake: Option<queue::Wake>) -> Result<Self> {
        let (process, events) = (Process::get()?, Arc::new(Queue::new(wake)));
        QUEUES.lock().unpoisoned().push(Arc::downgrade(&events));
        leasehold::warnings::set_handler(|warning| {
            if let Some(events) = QUEUES.lock().unpoisoned().iter().find_map(Weak::upgrade) {
                events.push(Event::Log {
                    client: None,
                    level: Level::Warning,
                    code: None,
                    message: warning.to_owned(),
                });
            }
        });
        let (clients, calls, holds, logins, test_engines, transactions) = Default::default();
        Ok(Self { process, events, clients, calls, holds, logins, test_engines, transactions })
    }

    /// Runs a message, and returns `{"ok":RESULT}`, `{"error":FAILURE}` or `{"pending":CALL}`.
    ///
    /// For up to `wait`, this thread drives the runtime itself, which saves two thread switches. With zero it never blocks.
    pub fn request(&self, message: &[u8], wait: Duration) -> String {
        to_json(&respond(|| {
            let message: Message = serde_json::from_slice(message)
                .map_err(|error| Failure::invalid(format!("an argument is invalid: {error}")))?;
            match self.run(message)? {
                Started::Done(value) => Ok(Response::Ok(value)),
                Started::Call(call) => self.take(call, wait),
            }
        }))
    }

    fn take(&self, id: u64, wait: Duration) -> Result<Response> {
        let call = self.calls.get(id).ok_or_else(Failure::cancelled)?;
        let is_done = (!wait.is_zero() && call.block(wait))
            || call.poll(&Waker::from(Arc::new(Completion { events: Arc::clone(&self.events), call: id })));
        if !is_done {
            return Ok(Response::Pending(id));
        }
        // If one thread calls `take` and another `cancel`, the one that removes the call wins.
        self.calls.remove(id).ok_or_else(Failure::cancelled)?.take()?(self).map(Response::Ok)
    }

    /// Takes all events as a JSON array, and waits up to `timeout` for the first. Returns `None` once the session is closed.
    pub fn events(&self, timeout: Duration) -> Option<String> {
        self.events.drain(timeout).map(|events| to_json(&events))
    }

    /// Takes all events without waiting, and the response of each call that is done:
    /// `[[[CALL, RESPONSE], ...], [OTHER EVENT, ...]]`. This delivers the acquired locks, so it suits only a host language
    /// in which no other thread can cancel a call.
    pub fn responses_and_events(&self) -> String {
        let (mut responses, mut events) = (Vec::new(), Vec::new());
        for event in self.events.drain(Duration::ZERO).unwrap_or_default() {
            match event {
                Event::Done { call } => responses.push((call, respond(|| self.take(call, Duration::ZERO)))),
                event => events.push(event),
            }
        }
        to_json(&(responses, events))
    }

    /// The time for which the hold's lease at `index` stays valid, or without an index the shortest such time among its leases.
    /// It is zero after a loss or the release.
    pub fn remaining(&self, hold: u64, index: Option<usize>) -> Duration {
        self.holds.get(hold).map(|entry| entry.hold.remaining(index)).unwrap_or_default()
    }

    /// Whether the hold is a term that has not ended.
    pub fn is_current(&self, hold: u64) -> bool {
        self.holds.get(hold).is_some_and(|entry| entry.hold.is_current())
    }

    /// Blocks for up to `timeout`, until the releases that have started are complete. It releases nothing itself.
    pub fn flush(&self, timeout: Duration) {
        if !timeout.is_zero() {
            drop(catch_unwind(AssertUnwindSafe(|| self.process.flush(timeout))));
        }
    }

    /// Lets all holds end with their current leases, because work may still run under them. The session takes no further hold.
    pub fn abandon(&self) {
        drop(catch_unwind(AssertUnwindSafe(|| self.holds.close().for_each(|entry| entry.hold.abandon()))));
    }

    /// Cancels all calls, releases all holds, and [flushes](Self::flush). Dropping the session does that without waiting.
    pub fn close(&self, timeout: Duration) {
        QUEUES.lock().unpoisoned().retain(|events| events.as_ptr() != Arc::as_ptr(&self.events));
        drop(catch_unwind(AssertUnwindSafe(|| {
            self.events.close();
            self.calls.close().for_each(|call| call.cancel());
            self.holds.close().for_each(|entry| entry.hold.state.release_in_background());
            self.transactions.close().for_each(drop);
            drop((self.clients.close(), self.logins.close(), self.test_engines.close()));
        })));
        self.flush(timeout);
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.close(Duration::ZERO);
    }
}

fn respond(work: impl FnOnce() -> Result<Response>) -> Response {
    let response = catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(Failure::panicked()));
    response.unwrap_or_else(Response::Error)
}

fn to_json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).expect("every key is a string")
}

struct Completion {
    events: Arc<Queue<Event>>,
    call: u64,
}

impl Wake for Completion {
    fn wake(self: Arc<Self>) {
        self.events.push(Event::Done { call: self.call });
    }
}
