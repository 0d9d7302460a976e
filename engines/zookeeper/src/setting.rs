//! The setting of a lock space: the data of one persistent node under the chroot.

use std::pin::pin;

use futures_util::future::join;
use leasehold_core::engine::Swap;
use leasehold_core::{Error, ErrorKind, Result};
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Error as Cause, Permission};

use crate::error::{self, Request};
use crate::store::Inner;

impl Inner {
    pub(crate) async fn setting(&self, change: Option<Swap>) -> Result<Option<String>> {
        let operation = if change.is_some() { "store a setting" } else { "read a setting" };
        let (session, path) = (self.any().await?, self.keys.setting());
        let request = Request { operation, path: &path };
        let swapping = pin!(self.swap(&session.client, request, change));
        self.connector.in_time(operation, swapping).await
    }

    async fn swap(
        &self,
        client: &Client,
        request: Request<'_>,
        change: Option<Swap>,
    ) -> Result<Option<String>> {
        loop {
            let (current, version) = self.read_setting(client, request).await?.unzip();
            let Some(Swap { new, .. }) = change.as_ref().filter(|change| change.expected == current) else {
                return Ok(current);
            };
            let written = match version {
                Some(_) => client.set_data(request.path, new.as_bytes(), version).await.map(drop),
                None => self.create_setting(client, request.path, new).await,
            };
            match written {
                Ok(()) => return Ok(Some(new.clone())),
                // Another client was faster, or the server has just removed the empty chroot.
                Err(Cause::BadVersion | Cause::NodeExists | Cause::NoNode) => {}
                Err(cause) => return Err(error::request(request, cause)),
            }
        }
    }

    /// The value and its version.
    async fn read_setting(&self, client: &Client, request: Request<'_>) -> Result<Option<(String, i32)>> {
        let Request { operation, path } = request;
        // A deposed leader still answers `sync`, so a transaction goes first. `get_data` sends when it is called.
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

    /// Every client may read the node, because every user of the lock space needs the setting.
    async fn create_setting(&self, client: &Client, path: &str, value: &str) -> Result<(), Cause> {
        let acls = [&self.acls()[..], &[Acl::new(Permission::READ, AuthId::anyone())]].concat();
        let options = CreateMode::Persistent.with_acls(Acls::new(&acls));
        let created = client.create(path, value.as_bytes(), &options).await.map(drop);
        if created == Err(Cause::NoNode) {
            client.mkdir(self.keys.top(), &CreateMode::Container.with_acls(self.acls())).await?;
        }
        created
    }
}
