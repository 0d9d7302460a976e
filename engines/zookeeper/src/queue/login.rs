//! Credential rotation. ZooKeeper treats each password as a separate identity, and a session may have several.
//!
//! The server accepts any password, and only denies the requests that an ACL does not allow. So after a denied request,
//! the engine adds the new login to its open sessions, which also keep their earlier logins.

use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::Verdict;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{ErrorKind, Result};

use crate::connection::connector::{SCHEME, digest};
use crate::queue::state::Inner;

impl Inner {
    /// Runs a request. If an ACL denies it, adds the current login to the open sessions and repeats it.
    pub(crate) async fn with_current_login<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T> {
        match request().await {
            Err(error) if error.kind() == ErrorKind::Denied => {}
            result => return result,
        }
        let mut login = self.connector.config.logins.for_connection(&self.connector.env).await?;
        loop {
            self.add_login(&login);
            let result = Box::pin(request()).await;
            if !login.retry_after(Verdict::of(&result)).await? {
                return result;
            }
        }
    }

    fn add_login(&self, login: &Login) {
        let Some(digest) = digest(login) else { return };
        let inspection = self.inspection.try_lock().ok().and_then(|inspection| inspection.clone());
        for session in self.sessions.lock().unpoisoned().values().chain(&inspection) {
            let mut added = session.added_login.lock().unpoisoned();
            if added.replace(login.clone()).as_ref() != Some(login) {
                // The library queues the login at once, ahead of later requests, and repeats it when it reconnects.
                drop(session.client.auth(SCHEME, digest.as_bytes()));
            }
        }
    }
}
