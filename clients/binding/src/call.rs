//! An operation that runs as a task, and the two ways to wait for it: blocking a thread, or being woken.

use std::mem::forget;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use leasehold_core::sync::Unpoisoned;
use tokio::task::{AbortHandle, JoinHandle};

use crate::{Failure, Process, Result};

enum State<T> {
    Running(BoxFuture<'static, Result<T>>),
    Done(Result<T>),
}

/// An operation that has started. Its output stays here until it is taken, and dropping the call cancels it.
pub struct Call<T> {
    process: &'static Process,
    /// `None` for a task that finishes even if its caller is gone.
    abort: Option<AbortHandle>,
    /// `None` while a thread is waiting for the call, and once the output is taken or the call is cancelled.
    state: Mutex<Option<State<T>>>,
}

impl<T> Call<T> {
    /// Starts a task. `convert` turns its output into the call's result. It is run or dropped by the caller's thread, so it may
    /// own objects of the host language.
    pub fn start<U: Send + 'static>(
        process: &'static Process,
        task: impl Future<Output = Result<U>> + Send + 'static,
        convert: impl FnOnce(U) -> T + Send + 'static,
    ) -> Self {
        let task = process.runtime.spawn(task);
        Self::new(process, Some(task.abort_handle()), task, convert)
    }

    /// Starts a task that finishes even if the call is cancelled.
    pub fn cleanup(
        process: &'static Process,
        task: impl Future<Output = Result<()>> + Send + 'static,
        convert: impl FnOnce(()) -> T + Send + 'static,
    ) -> Self {
        Self::new(process, None, process.spawn_cleanup(task), convert)
    }

    fn new<U: Send + 'static>(
        process: &'static Process,
        abort: Option<AbortHandle>,
        task: JoinHandle<Result<U>>,
        convert: impl FnOnce(U) -> T + Send + 'static,
    ) -> Self {
        let output = task.map(|result| match result {
            Ok(result) => result.map(convert),
            Err(error) if error.is_cancelled() => Err(Failure::cancelled()),
            Err(_) => Err(Failure::panicked()),
        });
        Self { process, abort, state: Mutex::new(Some(State::Running(output.boxed()))) }
    }

    /// Whether an earlier `block` or `poll` has seen the call finish.
    pub fn is_done(&self) -> bool {
        self.process.is_current() && matches!(*self.state.lock().unpoisoned(), Some(State::Done(_)))
    }

    /// Drives the runtime in this thread for at most `timeout`. Returns whether the call has finished.
    pub fn block(&self, timeout: Duration) -> bool
    where
        T: Send,
    {
        if !self.process.is_current() {
            return true;
        }
        let running = self.state.lock().unpoisoned().take_if(|state| matches!(state, State::Running(_)));
        let Some(State::Running(mut task)) = running else { return true };
        let output = self.process.runtime.block_on(timeout, &mut task);
        let is_done = output.is_some();
        *self.state.lock().unpoisoned() = Some(output.map_or(State::Running(task), State::Done));
        is_done
    }

    /// Returns true if the call has finished. Otherwise `waker` is woken when it has.
    pub fn poll(&self, waker: &Waker) -> bool {
        if !self.process.is_current() {
            return true;
        }
        let mut state = self.state.lock().unpoisoned();
        let Some(State::Running(task)) = &mut *state else { return true };
        let Poll::Ready(output) = task.poll_unpin(&mut Context::from_waker(waker)) else {
            self.process.runtime.drive_in_background();
            return false;
        };
        *state = Some(State::Done(output));
        true
    }

    /// Takes the result of a call that has finished.
    pub fn take(&self) -> Result<T> {
        if !self.process.is_current() {
            let message = "this lock or campaign belongs to the parent of this forked process; ask for it again in the child";
            return Err(Failure::new("Closed", message));
        }
        let state = self.state.lock().unpoisoned().take();
        let output = state.and_then(|state| match state {
            State::Done(output) => Some(output),
            State::Running(task) => task.now_or_never(),
        });
        output.unwrap_or_else(|| Err(Failure::cancelled()))
    }

    /// Withdraws the call's claim, or releases the lock that it has got. It has no effect once the result is taken.
    pub fn cancel(&self) {
        if self.process.is_current() {
            let state = self.state.lock().unpoisoned().take();
            self.abort.iter().for_each(AbortHandle::abort);
            // The withdrawal starts at once, because an interrupted process may exit without its exit handlers.
            if self.abort.is_some() && matches!(state, Some(State::Running(_))) {
                self.process.runtime.drive_in_background();
            }
        }
    }
}

impl<T> Drop for Call<T> {
    fn drop(&mut self) {
        self.cancel();
        if !self.process.is_current() {
            forget((self.abort.take(), self.state.get_mut().unpoisoned().take()));
        }
    }
}
