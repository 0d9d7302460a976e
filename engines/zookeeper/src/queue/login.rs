//! Credential rotation. ZooKeeper treats each password as a separate identity, and a session may have several.
//!
//! The server accepts any password, and only denies the requests that an ACL does not allow. So a new login is added to
//! a session, which also keeps its earlier logins.

use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::Verdict;
use leasehold_core::{ErrorKind, Result};
use zookeeper_client::Connector;

use crate::connection::connector::SessionConnector;
use crate::store::{Inner, lock};

const SCHEME: &str = "digest";

fn digest(login: &Login) -> Option<String> {
    Some(format!("{}:{}", login.user.as_deref().unwrap_or_default(), login.password.as_ref()?))
}

impl SessionConnector {
    /// Adds both the current login and this client's first login to a new session. With `acl=creator`, nodes created
    /// before the login changed allow only the first.
    pub(crate) async fn with_logins(&self, connector: Connector) -> Result<Connector> {
        let current = self.config.logins.for_connection(&self.env).await?;
        let first = self.first_login.get_or_init(|| Login::clone(&current));
        let digests = [Some(first), Some(&*current).filter(|current| *current != first)]
            .into_iter()
            .flatten()
            .filter_map(digest);
        Ok(digests.fold(connector, |connector, digest| connector.with_auth(SCHEME, digest.as_bytes())))
    }
}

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
        for session in lock(&self.sessions).values().chain(&inspection) {
            let mut added = lock(&session.added_login);
            if added.replace(login.clone()).as_ref() != Some(login) {
                // The library queues the login at once, ahead of later requests, and repeats it when it reconnects.
                drop(session.client.auth(SCHEME, digest.as_bytes()));
            }
        }
    }
}
