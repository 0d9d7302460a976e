//! ZooKeeper: every write is a transaction that fails unless the lock, in the same ensemble, is still held.
//!
//! ```no_run
//! # async fn example(guard: &leasehold_core::Guard) -> Result<(), Box<dyn std::error::Error>> {
//! let client = zookeeper_client::Client::connect("localhost:2181").await?;
//! let stock = leasehold_fence::zookeeper::Locks::new().enter(guard, client).await?;
//! let (left, stat) = stock.get("/stock/42").await?.ok_or("no such node")?;
//! stock.set("/stock/42", b"6", Some(stat.version)).await?;
//! # Ok(()) }
//! ```
//! The token is the zxid that created the holder's node in the lock's queue, and that node exists as long as the lock is held.
//! The node's name is never reused, so it is enough for each transaction to check that the node exists. No mark is needed: the
//! next holder is granted only after the node is gone, and so sees every write that passed the check. If the lock's route has
//! moved from another engine, the token is that zxid plus an offset, which the fence reads from the node `%setting` before it
//! searches the queue again.
//!
//! The client must be allowed to read the lock's node and its children: with `acl=creator` in the engine's URL, it must be the
//! same user. A node that it may not read is an error, not an absent node.
//!
//! A transaction, with the check in it, must fit the server's `jute.maxbuffer`, by default just under 1 MiB. The server answers a
//! larger one by closing the connection.
//!
//! # Cost
//! Entering lists the queue and reads its nodes from the front, 64 at a time, until it finds the holder's. It then
//! commits an empty transaction, so that later reads do not come from a lagging server. A write is a transaction with
//! one more operation. A read checks the holder's node in the same round trip. Each ancestor of a node in a hierarchy
//! adds one such search and one check.
//!
//! # What the fence detects
//! Every end of the hold: a release, an expired session, `unlock --force`, a deleted node, or an ensemble restored from
//! a backup. It does not depend on a later holder.
//!
//! # What the fence cannot detect
//! * Locks in another ensemble or on another engine. Use a fence with marks for those.
//! * Writes that are sent without the fence.
//! * Reads that were sent before entering, which a lagging server may answer. Enter first.
//! * In a read, a hold that has only just ended. A lagging server still reports it as held, and returns the data of
//!   that time. A write based on that read is refused.
//! * That a lock was revoked without `--force`. It stays held until its session ends.

use std::fmt::{self, Write as _};

use leasehold_core::{Name, Token};
use zookeeper_client::{CheckWriteError, CheckWriter, Client, Error as ZooError, Stat};

use crate::{Error, Sequencer, offset};

/// ZooKeeper's own reserved node.
const RESERVED: &str = "zookeeper";
/// How many nodes of a queue are requested at once.
const AT_A_TIME: usize = 64;
/// The version that matches every node.
const ANY_VERSION: i32 = -1;

/// The location of the engine's locks.
#[derive(Clone, Debug)]
pub struct Locks {
    chroot: String,
}

/// A handle for reads and writes that succeed only while the lock is held.
pub struct Entered {
    client: Client,
    who: Sequencer,
    /// The paths of the holder's nodes: one for each ancestor, then its own.
    contenders: Vec<String>,
}

impl Locks {
    /// Uses the root of the client that is given to [`enter`](Self::enter).
    pub fn new() -> Self {
        Self::under("")
    }

    /// Uses this path, relative to the client that is given to [`enter`](Self::enter): the chroot of the engine's URL,
    /// without the client's own chroot.
    pub fn under(path: &str) -> Self {
        Self { chroot: path.trim_end_matches('/').to_owned() }
    }

    /// Finds the holder's entry in the lock's queue, and returns a handle for fenced reads and writes.
    ///
    /// # Errors
    /// [`Error::Gone`] if the lock is no longer held; otherwise the server's error.
    ///
    /// # Cancel safety
    /// This method changes no data, so it is safe to cancel.
    pub async fn enter(
        &self,
        who: impl Into<Sequencer>,
        client: Client,
    ) -> Result<Entered, Error<CheckWriteError>> {
        let who = who.into();
        let mut contenders = Vec::new();
        for hold in who.path() {
            contenders.push(self.locate(&client, hold).await?.ok_or_else(|| who.gone())?);
        }
        let entered = Entered { client, who, contenders };
        // Commits a transaction that has only the checks. After that, the connected server has applied every earlier write under
        // the lock, so later reads see those writes.
        entered.commit(entered.writer()?).await?;
        Ok(entered)
    }

    /// The path of this hold's node; `None` if the hold has ended.
    async fn locate(
        &self,
        client: &Client,
        hold: &Sequencer,
    ) -> Result<Option<String>, Error<CheckWriteError>> {
        if let Some(node) = self.find(client, hold.name(), hold.token()).await.map_err(storage)? {
            return Ok(Some(node));
        }
        // This read is not stale, because `find` has just synchronized the connected server with the leader.
        let setting = match client.get_data(&format!("{}/%setting", self.chroot)).await {
            Err(ZooError::NoNode) => Ok(None),
            read => read.map(|(data, _)| Some(data)).map_err(storage),
        };
        let Some(zxid) = offset::revision(hold, setting)? else { return Ok(None) };
        self.find(client, hold.name(), zxid).await.map_err(storage)
    }

    /// Finds the node in this lock's queue that was created with this zxid.
    async fn find(&self, client: &Client, name: &Name, zxid: Token) -> Result<Option<String>, ZooError> {
        let line = self.line(client, name);
        // Both requests are sent at once. The sync is needed because this server may not have seen the holder's node yet.
        let (synced, children) = (client.sync(&line), client.list_children(&line));
        let mut children = match (synced.await, children.await) {
            (Err(ZooError::NoNode), _) | (_, Err(ZooError::NoNode)) => return Ok(None),
            (Err(error), _) | (_, Err(error)) => return Err(error),
            (Ok(()), Ok(children)) => children,
        };
        // Sort by sequence number, because holders are at the front of the queue.
        children.sort_unstable_by(|a, b| number(a).cmp(number(b)));
        for children in children.chunks(AT_A_TIME) {
            let ask = |child| {
                let node = format!("{line}/{child}");
                (client.check_stat(&node), node)
            };
            // All requests of this chunk are sent at once, before any reply is awaited.
            let asked: Vec<_> = children.iter().map(ask).collect();
            for (stat, node) in asked {
                if stat.await?.is_some_and(|stat| u64::try_from(stat.czxid) == Ok(zxid.get())) {
                    return Ok(Some(node));
                }
            }
        }
        Ok(None)
    }

    /// The path of the lock's node, escaped as the engine does.
    fn line(&self, client: &Client, name: &Name) -> String {
        let name = name.as_str();
        let at_root = self.chroot.is_empty() && client.path() == "/";
        let is_reserved = name == "." || name == ".." || (at_root && name == RESERVED);
        let mut path = format!("{}/", self.chroot);
        for (at, c) in name.char_indices() {
            if takes(c) && !(is_reserved && at == 0) {
                path.push(c);
            } else {
                let mut bytes = [0; 4];
                for byte in c.encode_utf8(&mut bytes).bytes() {
                    write!(path, "%{byte:02X}").expect("writing to a string cannot fail");
                }
            }
        }
        path
    }
}

/// Whether this character needs no escaping in a node's name.
fn takes(c: char) -> bool {
    !matches!(c, '/' | '%' | '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)
}

/// The ten-digit sequence number at the end of a node's name.
fn number(child: &str) -> &[u8] {
    let name = child.as_bytes();
    &name[name.len().saturating_sub(10)..]
}

impl Default for Locks {
    fn default() -> Self {
        Self::new()
    }
}

impl Entered {
    /// Returns the node's data and `Stat`, or `None` if the node does not exist.
    ///
    /// # Errors
    /// [`Error::Gone`] if this server knows that the lock is no longer held; otherwise the server's error.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn get(&self, path: &str) -> Result<Option<(Vec<u8>, Stat)>, Error<CheckWriteError>> {
        // All requests are sent at once and run in this order. If the holder's nodes exist after the read, they existed
        // during it.
        let data = self.client.get_data(path);
        let mut checks = Vec::new();
        for contender in &self.contenders {
            checks.push(self.client.check_stat(contender));
        }
        let data = data.await;
        for check in checks {
            check.await.map_err(storage)?.ok_or_else(|| self.who.gone())?;
        }
        match data {
            Ok(found) => Ok(Some(found)),
            Err(ZooError::NoNode) => Ok(None),
            Err(error) => Err(storage(error)),
        }
    }

    /// Replaces the node's data. The node must exist, and must have `version` if that is given.
    ///
    /// # Errors
    /// [`Error::Gone`] if the lock is no longer held; otherwise the error of the server or the connection, after which
    /// the outcome may be unknown.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may or may not take effect.
    pub async fn set(
        &self,
        path: &str,
        data: &[u8],
        version: Option<i32>,
    ) -> Result<(), Error<CheckWriteError>> {
        let mut writer = self.writer()?;
        writer.add_set_data(path, data, version).map_err(storage)?;
        self.commit(writer).await
    }

    /// Starts a transaction that begins with the check. Add your operations and pass it to [`commit`](Self::commit).
    ///
    /// # Errors
    /// If the client rejects the path of the holder's node.
    pub fn writer(&self) -> Result<CheckWriter<'_>, Error<CheckWriteError>> {
        // Accept any version, because revoking a lock writes to its node while the lock is still held.
        let mut writer = self.client.new_check_writer(&self.contenders[0], None).map_err(storage)?;
        for contender in &self.contenders[1..] {
            writer.add_check_version(contender, ANY_VERSION).map_err(storage)?;
        }
        Ok(writer)
    }

    /// Commits the transaction atomically.
    ///
    /// # Errors
    /// As [`set`](Self::set).
    ///
    /// # Cancel safety
    /// If the future is dropped, the operation may or may not take effect.
    pub async fn commit(&self, writer: CheckWriter<'_>) -> Result<(), Error<CheckWriteError>> {
        // The ZooKeeper client reports a failure of any check but the first as a failed operation. This turns such an error back
        // into a failed check, and makes the indices of the other errors refer to the caller's own operations.
        let checks = self.contenders.len() - 1;
        let committed = writer.commit().await.map_err(|error| match error {
            CheckWriteError::OperationFailed { index, source } => match index.checked_sub(checks) {
                Some(index) => CheckWriteError::OperationFailed { index, source },
                None => CheckWriteError::CheckFailed { source },
            },
            error => error,
        });
        match committed {
            Ok(_) => Ok(()),
            Err(CheckWriteError::CheckFailed { source: ZooError::NoNode }) => Err(self.who.gone()),
            Err(error) => Err(Error::Storage(error)),
        }
    }
}

impl fmt::Debug for Entered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entered").field("who", &self.who).field("contenders", &self.contenders).finish()
    }
}

fn storage(error: ZooError) -> Error<CheckWriteError> {
    Error::Storage(error.into())
}
