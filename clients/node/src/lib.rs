//! The library of the npm package `leasehold-native`: the binding's session for one JavaScript thread. Its only caller is
//! `clients/typescript/src/native`, and ADR 69 gives the reasons.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use napi::bindgen_prelude::{Function, retain_current_module_for_unload_safety};
use napi::threadsafe_function::ThreadsafeFunctionCallMode;
use napi::{Env, Error, Result};
use napi_derive::napi;

/// How long the end of a thread waits for its releases.
const EXIT_WAIT: Duration = Duration::from_secs(3);

/// The clients, calls and holds of one copy of the package. They last until its thread ends, or until this object is collected,
/// as it is after a test file of Jest.
#[napi]
pub struct Session {
    inner: Rc<leasehold_binding::Session>,
    /// How long the exit may still wait for releases. It is zero after the first wait, so that an outage delays the exit only
    /// once.
    exit_wait: Rc<Cell<Duration>>,
}

#[napi]
impl Session {
    /// `on_events` runs on the event loop when there are new events. It does not keep the process alive.
    #[napi(constructor, catch_unwind)]
    pub fn new(env: Env, on_events: Function<'_, (), ()>) -> Result<Self> {
        // Node unloads a library with the last worker that uses it, but the runtime's thread lives on.
        retain_current_module_for_unload_safety();
        let on_events = on_events.build_threadsafe_function::<()>().weak::<true>().build()?;
        let wake = move || {
            on_events.call((), ThreadsafeFunctionCallMode::NonBlocking);
        };
        let session = leasehold_binding::Session::open(Some(Box::new(wake)));
        let inner = Rc::new(session.map_err(|failure| Error::from_reason(failure.message))?);
        let exit_wait = Rc::new(Cell::new(EXIT_WAIT));
        // Node runs cleanup hooks in reverse order, so this hook closes the session before Node destroys `on_events`.
        env.add_env_cleanup_hook((Rc::downgrade(&inner), Rc::clone(&exit_wait)), |(session, wait)| {
            if let Some(session) = session.upgrade() {
                // A hold that is left belongs to a terminated worker, whose last statement may still be running.
                session.abandon();
                session.close(wait.take());
            }
        })?;
        Ok(Self { inner, exit_wait })
    }

    /// Runs a message without blocking.
    #[napi]
    pub fn request(&self, message: String) -> String {
        self.inner.request(message.as_bytes(), Duration::ZERO)
    }

    /// Takes the responses of the calls that are done, and all other events.
    #[napi]
    pub fn events(&self) -> String {
        self.inner.responses_and_events()
    }

    /// How long all leases of the hold are valid.
    #[napi]
    pub fn remaining_ms(&self, hold: i64) -> f64 {
        self.inner.remaining(hold.cast_unsigned(), None).as_secs_f64() * 1000.0
    }

    /// Whether the hold is a term that has not ended.
    #[napi]
    pub fn is_current(&self, term: i64) -> bool {
        self.inner.is_current(term.cast_unsigned())
    }

    /// Blocks until the releases that have started are complete, because the process is exiting.
    #[napi]
    pub fn flush(&self) {
        self.inner.flush(self.exit_wait.take());
    }
}
