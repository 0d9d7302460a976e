//! Job records and the value of `Engine::setting`. Each is stored as the data of a persistent node. This file reads and
//! compare-and-sets one value, and `jobs` builds the `JobStore` on that.
//!
//! These nodes are never deleted: a recreated node restarts its version numbers, so a delayed write could pass its
//! version check. Empty data stands for no value.

mod jobs;

use std::pin::pin;

use futures_util::future::join;
use leasehold_core::engine::Swap;
use leasehold_core::{Error, ErrorKind, Result};
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Error as Cause, Permission};

use crate::error::{self, Request};
use crate::queue::state::Inner;

/// A compare-and-set.
#[derive(Clone, Copy)]
pub(crate) struct Change<'a> {
    pub(crate) expected: Option<&'a str>,
    pub(crate) new: Option<&'a str>,
    /// The ACL to give the node if it has to be created.
    pub(crate) acls: &'a [Acl],
}

impl Inner {
    pub(crate) async fn setting(&self, change: Option<Swap>) -> Result<Option<String>> {
        let path = &self.keys.setting();
        let Some(Swap { expected, new }) = change else {
            return self.value(Request { operation: "read a setting", path }, None).await;
        };
        // Make the node readable by all users, because every client under this chroot needs the setting.
        let acls = [&self.acls()[..], &[Acl::new(Permission::READ, AuthId::anyone())]].concat();
        let change = Change { expected: expected.as_deref(), new: Some(&new), acls: &acls };
        let previous = self.value(Request { operation: "store a setting", path }, Some(change)).await?;
        Ok(if previous == expected { Some(new) } else { previous })
    }

    /// Applies `change`, if given, and returns the node's previous value.
    pub(crate) async fn value(
        &self,
        request: Request<'_>,
        change: Option<Change<'_>>,
    ) -> Result<Option<String>> {
        let swap = || async move {
            let session = self.any_session().await?;
            self.connector
                .in_time(request.operation, pin!(self.swap_value(&session.client, request, change)))
                .await
        };
        self.with_current_login(swap).await.map_err(error::lost_as_transient)
    }

    async fn swap_value(
        &self,
        client: &Client,
        request: Request<'_>,
        change: Option<Change<'_>>,
    ) -> Result<Option<String>> {
        loop {
            let (previous, version) = self.read_value(client, request).await?.unzip();
            let previous = previous.filter(|value| !value.is_empty());
            let applies =
                |change: &Change<'_>| change.expected == previous.as_deref() && change.expected != change.new;
            let Some(Change { new, acls, .. }) = change.filter(applies) else { return Ok(previous) };
            let data = new.unwrap_or_default().as_bytes();
            let written = match version {
                Some(_) => client.set_data(request.path, data, version).await.map(drop),
                None => self.create_value(client, request.path, data, acls).await,
            };
            match written {
                Ok(()) => return Ok(previous),
                // Retry: another client wrote first, or the chroot was missing (the server removes an empty one).
                Err(Cause::BadVersion | Cause::NodeExists | Cause::NoNode) => {}
                Err(cause) => return Err(error::request(request, cause)),
            }
        }
    }

    /// Reads a node's data and version. `None` if the node does not exist.
    async fn read_value(&self, client: &Client, request: Request<'_>) -> Result<Option<(String, i32)>> {
        let Request { operation, path } = request;
        // A leader that has been replaced still answers `sync`, so confirm the quorum with a transaction before
        // reading. `get_data` sends its request as soon as it is called, so the `async` block delays the call until the
        // transaction has been sent.
        let read = async { client.get_data(path).await };
        let (confirmed, read) = join(self.confirm_quorum(client, operation), read).await;
        confirmed?;
        let (data, stat) = match read {
            Ok(found) => found,
            Err(Cause::NoNode) => return Ok(None),
            Err(cause) => return Err(error::request(request, cause)),
        };
        let value = String::from_utf8(data).map_err(|_| {
            let message = format!("the data of `{path}` is not UTF-8; restore it from a backup");
            Error::new(ErrorKind::Corrupt, operation, message)
        })?;
        Ok(Some((value, stat.version)))
    }

    async fn create_value(
        &self,
        client: &Client,
        path: &str,
        data: &[u8],
        acls: &[Acl],
    ) -> Result<(), Cause> {
        let options = CreateMode::Persistent.with_acls(Acls::new(acls));
        let created = client.create(path, data, &options).await.map(drop);
        if created == Err(Cause::NoNode) {
            client.mkdir(self.keys.top(), &CreateMode::Container.with_acls(self.acls())).await?;
        }
        created
    }
}
