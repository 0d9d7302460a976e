//! Passwords and tokens that change while a client runs.
//!
//! Engines automatically reload the secret files that a URL names. [`Credentials`] adds two more sources: a callback,
//! and a file that holds the URL itself.

mod callback;
pub mod logins;

use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use self::callback::Callback;
use crate::clock::Env;
use crate::error::Result;
use crate::url::EngineUrl;

/// The prefix of the error message of a failed callback. Engines whose driver passes errors on as text recognize the error
/// by it.
#[doc(hidden)]
pub const CALLBACK_FAILED: &str = "cannot get the engine's password";

/// A user and a password or token. `Debug` shows neither.
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Login {
    /// The user. If a callback returns none, that of the URL applies. Engines that take a token ignore it.
    pub user: Option<String>,
    /// The password or token.
    pub password: Option<String>,
    /// For engines: the contents of a password file such as `~/.pgpass`, which has a password for each server.
    #[doc(hidden)]
    pub password_file: Vec<u8>,
    /// For engines: describes the TLS that the password's file demands, if any. It changes whenever that demand does.
    #[doc(hidden)]
    pub demanded_tls: Option<String>,
}

impl Login {
    /// Creates a login from a user and a password or token.
    pub fn new(user: Option<&str>, password: Option<&str>) -> Self {
        Self { user: user.map(Into::into), password: password.map(Into::into), ..Self::default() }
    }

    pub(crate) fn has_secret(&self) -> bool {
        self.password.as_ref().is_some_and(|password| !password.is_empty()) || !self.password_file.is_empty()
    }
}

/// A password or token.
impl From<String> for Login {
    fn from(password: String) -> Self {
        Self { password: Some(password), ..Self::default() }
    }
}

/// A user and a password.
impl From<(String, String)> for Login {
    fn from((user, password): (String, String)) -> Self {
        Self { user: Some(user), ..password.into() }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").finish_non_exhaustive()
    }
}

/// Where an engine gets its login from, besides its URL. Clones share the callback and its cached result.
#[derive(Clone, Default)]
pub struct Credentials {
    callback: Option<Arc<Callback>>,
    pub(crate) url_source: Option<UrlSource>,
}

/// Reads the current text of an engine URL.
#[derive(Clone)]
pub(crate) struct UrlSource {
    /// How warnings name the source.
    pub(crate) name: Arc<str>,
    pub(crate) read: Arc<dyn Fn() -> Option<String> + Send + Sync>,
    pub(crate) parse: fn(&str) -> Result<EngineUrl>,
}

// This is sound because a panic in a callback is caught, and changes no state.
impl UnwindSafe for Credentials {}
impl RefUnwindSafe for Credentials {}

impl Credentials {
    /// Gets the password or token from `callback`, in place of the URL's. It returns a `String`, or a user and a password.
    ///
    /// The callback runs before the first connection, after the server has refused its result, and for a new connection if that
    /// result is older than 30 s. One call runs at a time, as a task, and may take 30 s. If it fails, the previous result stays in
    /// use. Its error is shown to users, so it must not contain a secret.
    pub fn callback<F, L, E>(callback: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<L, E>> + Send + 'static,
        L: Into<Login>,
        E: fmt::Display,
    {
        let callback = Callback::new(move || {
            let call = callback();
            Box::pin(async move { call.await.map(Into::into).map_err(|error| error.to_string()) })
        });
        Self { callback: Some(Arc::new(callback)), url_source: None }
    }

    /// Like [`callback`](Self::callback), for a function that blocks. Each call runs on a thread of its own, so it delays no renewal.
    pub fn blocking_callback<L: Into<Login>, E: fmt::Display>(
        callback: impl Fn() -> Result<L, E> + Send + Sync + 'static,
    ) -> Self {
        let callback = Arc::new(callback);
        Self::callback(move || {
            let (callback, (sender, result)) = (Arc::clone(&callback), tokio::sync::oneshot::channel());
            let call =
                move || drop(sender.send(callback().map(Into::<Login>::into).map_err(|e| e.to_string())));
            let thread = std::thread::Builder::new().name("leasehold login".into()).spawn(call);
            async move {
                thread.map_err(|error| format!("its thread did not start: {error}"))?;
                result.await.unwrap_or_else(|_| Err(callback::PANICKED.to_owned()))
            }
        })
    }

    /// Takes the user and the password from the URL that `read` returns now, for a URL that is kept in a file. `read` must not
    /// block, and returns `None` while the file is unusable.
    ///
    /// Other changes to the URL are ignored, because they could select other locks. Such a change causes one
    /// [warning](crate::warnings), which refers to the file as `name`.
    #[must_use]
    pub fn rereading_url(
        self,
        name: &str,
        read: impl Fn() -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        let source = UrlSource { name: name.into(), read: Arc::new(read), parse: EngineUrl::parse };
        Self { url_source: Some(source), ..self }
    }

    /// Sets the parser for [`rereading_url`](Self::rereading_url), if the original URL was not parsed with
    /// [`EngineUrl::parse`].
    #[doc(hidden)]
    #[must_use]
    pub fn parsed_by(self, parse: fn(&str) -> Result<EngineUrl>) -> Self {
        Self { url_source: self.url_source.map(|source| UrlSource { parse, ..source }), ..self }
    }

    /// Whether there is a callback.
    pub fn has_callback(&self) -> bool {
        self.callback.is_some()
    }

    /// Runs the callback now unless it already has a result, so that a slow first call does not count toward an engine's
    /// timeout.
    ///
    /// # Errors
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if the callback fails.
    ///
    /// # Cancel safety
    /// If the future is dropped, the call continues.
    #[doc(hidden)]
    pub async fn prepare(&self, env: &Env) -> Result<()> {
        match &self.callback {
            Some(callback) if callback.cached().is_none() => {
                callback.refresh(env, callback::RETRY_PAUSE).await
            }
            _ => Ok(()),
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}
