//! For engine authors: provides the login to send, and keeps it up to date with the secret files and the
//! [callback](Credentials::callback).
//!
//! To read the files again, [`Logins`] runs the engine's own URL parser again, and keeps only the login. An engine creates it in
//! `Config::from_url`, calls [`Logins::opened`] when it opens, and logs in like this:
//!
//! ```
//! # use leasehold_core::{Env, Result, credentials::Login, credentials::logins::{Logins, Verdict}};
//! # async fn connect(_: &Login) -> Result<()> { Ok(()) }
//! # async fn example(logins: &Logins, env: &Env) -> Result<()> {
//! let mut login = logins.for_connection(env).await?;
//! loop {
//!     let result = connect(&login).await;
//!     if !login.retry_after(Verdict::of(&result)).await? {
//!         return result;
//!     }
//! }
//! # }
//! ```

#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::clock::{Env, Moment};
use crate::credentials::callback::{Callback, RETRY_PAUSE};
use crate::credentials::{Credentials, Login};
use crate::error::{ErrorKind, Result};
use crate::sync::Unpoisoned;
use crate::url::EngineUrl;

/// How often requests read the files again.
const REREAD_INTERVAL: Duration = Duration::from_secs(1);
/// A new connection runs the callback again if its result is this old.
const CALLBACK_AGE_MAX: Duration = Duration::from_secs(30);
/// How long a new connection waits for that call. The wait is short because the previous result usually still works, and a
/// renewal may be waiting for the connection.
const CALLBACK_WAIT: Duration = Duration::from_millis(250);
/// The most logins that one attempt tries.
const TRIES_MAX: usize = 4;

/// The logins of one engine. Clones share them.
#[derive(Clone, Default)]
pub struct Logins(Arc<Shared>);

#[derive(Default)]
struct Shared {
    origin: Option<Origin>,
    credentials: Credentials,
    /// The login of the configuration when the engine was opened.
    configured: Login,
    state: Mutex<State>,
}

#[derive(Clone)]
struct Origin {
    url: EngineUrl,
    parse: fn(EngineUrl) -> Result<Login>,
    /// The login that `parse` returned originally.
    first: Login,
}

#[derive(Default)]
struct State {
    /// The last usable login of the URL and its files, and when they were last read.
    written: Login,
    read_at: Option<Moment>,
    /// The newest login: `written`, overridden by the callback's result if there is one.
    latest: Arc<Login>,
    /// The login to try first: `latest`, unless the server has refused that and accepted the previous one.
    current: Arc<Login>,
    accepted: Option<Arc<Login>>,
    /// Whether the server has accepted a login since the last refusal that made the callback run.
    has_worked: bool,
}

impl fmt::Debug for Logins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Logins").finish_non_exhaustive()
    }
}

impl Logins {
    /// Creates the logins of a URL. The URL must still contain its login options. `parse` extracts the login from such a URL
    /// and its files, and `first` is the login that they contain now.
    pub fn of_url(url: EngineUrl, first: Login, parse: fn(EngineUrl) -> Result<Login>) -> Self {
        let credentials = url.credentials().cloned().unwrap_or_default();
        Self::new(Some(Origin { url: url.for_rereading(), parse, first: first.clone() }), credentials, first)
    }

    fn new(origin: Option<Origin>, credentials: Credentials, configured: Login) -> Self {
        let login = Arc::new(configured.clone());
        let state = State {
            written: configured.clone(),
            latest: Arc::clone(&login),
            current: login,
            ..State::default()
        };
        Self(Arc::new(Shared { origin, credentials, configured, state: Mutex::new(state) }))
    }

    /// Returns logins with the same sources, for an engine that is being opened now. If the program has set a user or
    /// password in `configured` after parsing the URL, that value is kept when the files are read again.
    #[must_use]
    pub fn opened(&self, configured: Login) -> Self {
        Self::new(self.0.origin.clone(), self.0.credentials.clone(), configured)
    }

    /// Returns logins with the same sources except the callback, for an engine that needs a second login.
    #[must_use]
    pub fn without_callback(&self) -> Self {
        Self::new(self.0.origin.clone(), Credentials::default(), self.0.configured.clone())
    }

    /// Whether a callback supplies the password.
    pub fn has_callback(&self) -> bool {
        self.0.credentials.has_callback()
    }

    /// The login for a new connection. It reads the files again.
    ///
    /// # Errors
    /// If the callback fails, and has never succeeded.
    ///
    /// # Cancel safety
    /// If the future is dropped, a call of the callback continues.
    pub async fn for_connection<'a>(&'a self, env: &'a Env) -> Result<Attempt<'a>> {
        if let Some(callback) = self.callback() {
            let refresh = Box::pin(callback.refresh(env, CALLBACK_AGE_MAX));
            drop(env.clock.in_time(env.now() + CALLBACK_WAIT, refresh).await);
        }
        self.attempt(env, Duration::ZERO).await
    }

    /// The login for an engine that sends it with every request. It reads the files again at most once a second.
    ///
    /// # Errors
    /// As [`for_connection`](Self::for_connection).
    ///
    /// # Cancel safety
    /// As [`for_connection`](Self::for_connection).
    pub async fn for_request<'a>(&'a self, env: &'a Env) -> Result<Attempt<'a>> {
        self.attempt(env, REREAD_INTERVAL).await
    }

    async fn attempt<'a>(&'a self, env: &'a Env, max_age: Duration) -> Result<Attempt<'a>> {
        if self.has_callback() {
            Box::pin(self.0.credentials.prepare(env)).await?;
        }
        let login = Arc::clone(&self.updated(env, max_age).current);
        Ok(Attempt { logins: self, env, login, refused: Vec::new(), has_called: false })
    }

    fn callback(&self) -> Option<&Arc<Callback>> {
        self.0.credentials.callback.as_ref()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unpoisoned()
    }

    /// The state with the callback's latest result, and with the files as they were at most `max_age` ago.
    fn updated(&self, env: &Env, max_age: Duration) -> MutexGuard<'_, State> {
        let (mut state, now) = (self.state(), env.now());
        if state.read_at.is_none_or(|at| now.since(at) >= max_age) {
            state.read_at = Some(now);
            // Keep the previous login if the secret has disappeared, because the file is then in the middle of a rotation.
            if let Some(login) =
                self.reread().filter(|login| login.has_secret() || !state.written.has_secret())
            {
                state.written = login;
            }
        }
        let called = self.callback().and_then(|callback| callback.cached());
        let called =
            called.map(|login| Login { user: login.user.or_else(|| state.written.user.clone()), ..login });
        if *called.as_ref().unwrap_or(&state.written) != *state.latest {
            state.latest = Arc::new(called.unwrap_or_else(|| state.written.clone()));
            state.current = Arc::clone(&state.latest);
        }
        state
    }

    fn reread(&self) -> Option<Login> {
        let (Origin { url, parse, first }, configured) = (self.0.origin.as_ref()?, &self.0.configured);
        let mut login = parse(url.reread()?).ok()?;
        if configured.user != first.user {
            login.user.clone_from(&configured.user);
        }
        if configured.password != first.password {
            login.password.clone_from(&configured.password);
        }
        Some(login)
    }
}

/// What a server's reply says about the login that was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The login works.
    Accepted,
    /// The server refused the login, and applied nothing.
    Refused,
    /// Neither, for example because the server did not answer.
    Unknown,
}

impl Verdict {
    /// Success is [`Accepted`](Self::Accepted), and [`ErrorKind::Denied`] is [`Refused`](Self::Refused).
    pub fn of<T>(result: &Result<T>) -> Self {
        match result {
            Ok(_) => Self::Accepted,
            Err(error) if error.kind() == ErrorKind::Denied => Self::Refused,
            Err(_) => Self::Unknown,
        }
    }
}

/// The logins that one connection or request tries. It dereferences to the one to send now.
pub struct Attempt<'a> {
    logins: &'a Logins,
    env: &'a Env,
    login: Arc<Login>,
    refused: Vec<Arc<Login>>,
    has_called: bool,
}

impl Deref for Attempt<'_> {
    type Target = Login;

    fn deref(&self) -> &Login {
        &self.login
    }
}

impl Attempt<'_> {
    /// Records the server's verdict, and returns whether there is another login to try. After a refusal, the next login is a
    /// changed one from the files or the callback. If there is none, it is the login that worked last, because a file may be
    /// updated before the server is.
    ///
    /// # Errors
    /// If there is no other login because the callback fails.
    ///
    /// # Cancel safety
    /// If the future is dropped, a call of the callback continues.
    pub async fn retry_after(&mut self, verdict: Verdict) -> Result<bool> {
        match verdict {
            Verdict::Refused => return Box::pin(self.advance()).await,
            Verdict::Accepted => {
                let mut state = self.logins.state();
                (state.accepted, state.has_worked) = (Some(Arc::clone(&self.login)), true);
                if self.refused.contains(&state.latest) {
                    state.current = Arc::clone(&self.login);
                }
            }
            Verdict::Unknown => {}
        }
        Ok(false)
    }

    async fn advance(&mut self) -> Result<bool> {
        self.refused.push(Arc::clone(&self.login));
        let (mut next, mut called) = (self.untried_latest(), Ok(()));
        if let Some(callback) = self.logins.callback().filter(|_| next.is_none() && !self.has_called) {
            self.has_called = true;
            let has_worked = std::mem::take(&mut self.logins.state().has_worked);
            called = callback.refresh(self.env, if has_worked { Duration::ZERO } else { RETRY_PAUSE }).await;
            next = self.untried_latest();
        }
        let next = next
            .or_else(|| self.logins.state().accepted.clone().filter(|login| !self.refused.contains(login)));
        match next.filter(|_| self.refused.len() < TRIES_MAX) {
            Some(login) => {
                self.login = login;
                Ok(true)
            }
            None => called.map(|()| false),
        }
    }

    /// Returns the latest login, unless this attempt has had it refused. Also makes it the first login that other attempts
    /// try.
    fn untried_latest(&self) -> Option<Arc<Login>> {
        let mut state = self.logins.updated(self.env, Duration::ZERO);
        let latest = Some(Arc::clone(&state.latest)).filter(|login| !self.refused.contains(login))?;
        state.current = Arc::clone(&latest);
        Some(latest)
    }
}
