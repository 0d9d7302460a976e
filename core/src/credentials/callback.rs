//! Runs a credential callback: one call at a time, in the background, with a cached result.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::watch;

use super::{CALLBACK_FAILED, Login};
use crate::clock::{Env, Moment};
use crate::error::{Error, ErrorKind, Result};
use crate::mark::Mark;
use crate::sync::Unpoisoned;
use crate::util::Work;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before the callback runs again after it has failed, or has returned a login that never worked.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);
pub(super) const PANICKED: &str = "the callback panicked";

pub(super) struct Callback {
    call: Box<dyn Fn() -> Work<Result<Login, String>> + Send + Sync>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The result of the latest call that succeeded.
    login: Option<Login>,
    /// When the latest call ended, and its error if it failed.
    latest: Option<(Moment, Option<String>)>,
    /// A channel that stays open while a call is running.
    running: Option<watch::Receiver<()>>,
}

impl Callback {
    pub(super) fn new(call: impl Fn() -> Work<Result<Login, String>> + Send + Sync + 'static) -> Self {
        Self { call: Box::new(call), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    pub(super) fn cached(&self) -> Option<Login> {
        self.state().login.clone()
    }

    /// Waits for the running call, or starts a new one and waits for it if the latest call ended at least `max_age` ago.
    /// Fails if the latest call has failed. The call runs as a task, so it outlives a caller whose timeout is shorter.
    pub(super) async fn refresh(self: &Arc<Self>, env: &Env, max_age: Duration) -> Result<()> {
        if let Some(mut running) = self.running_call(env, max_age) {
            while running.changed().await.is_ok() {}
        }
        let why = match &self.state().latest {
            Some((_, None)) => return Ok(()),
            Some((_, Some(why))) => why.clone(),
            None => "the runtime has shut down".to_owned(),
        };
        Err(Error::new(ErrorKind::Unavailable, "connect", format!("{CALLBACK_FAILED}: {why}"))
            .with_mark(Mark::CallbackFailed))
    }

    fn running_call(self: &Arc<Self>, env: &Env, max_age: Duration) -> Option<watch::Receiver<()>> {
        let mut state = self.state();
        state.running.take_if(|running| running.has_changed().is_err());
        let is_fresh = state.latest.as_ref().is_some_and(|(ended, failure)| {
            env.now().since(*ended) < if failure.is_some() { max_age.min(RETRY_PAUSE) } else { max_age }
        });
        if state.running.is_none() && !is_fresh {
            let (sender, running) = watch::channel(());
            state.running = Some(running);
            tokio::spawn(Arc::clone(self).run(env.clone(), sender));
        }
        state.running.clone()
    }

    async fn run(self: Arc<Self>, env: Env, _running: watch::Sender<()>) {
        let call = AssertUnwindSafe(async { (self.call)().await }).catch_unwind();
        let result = match env.clock.in_time(env.now() + TIMEOUT, call).await {
            Some(Ok(Ok(login))) if !login.has_secret() => Err("the result is empty".to_owned()),
            Some(Ok(result)) => result,
            Some(Err(_)) => Err(PANICKED.to_owned()),
            None => Err(format!("no result within {} s", TIMEOUT.as_secs())),
        };
        let mut state = self.state();
        let failure = result.map(|login| state.login = Some(login)).err();
        state.latest = Some((env.now(), failure));
    }
}
