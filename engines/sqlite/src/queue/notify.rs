//! Notifies a waiting claim that it now holds the lock. Each engine has a datagram socket next to the
//! database, and the process that grants the lock sends the claim's id and token to it.
//!
//! Delivery is best effort: a lost or late datagram only adds latency. A process that can write the database can also
//! forge a datagram, but gains nothing by it, because it could change the claims directly.

use std::path::PathBuf;
use std::{fs, io};

use leasehold_core::kit::inbox::Inbox;
use leasehold_core::{ClaimId, Hint, Token};
use tokio::task::AbortHandle;

use crate::connection::paths::Paths;
use crate::queue::stored::Notification;
use crate::system::files::{socket_name, socket_owner};
use crate::system::{self, Receiver, Sender};

/// The size of one notification in a datagram: a claim id of 16 bytes, and a token of 8.
const ITEM_BYTES: usize = 24;
/// The most notifications in a datagram. macOS refuses datagrams of more than 2,048 bytes.
const ITEMS_MAX: usize = 2048 / ITEM_BYTES;

/// The socket of this engine.
#[derive(Debug)]
pub(crate) struct Notifier {
    own_id: i64,
    socket: Sender,
    /// The directory that contains all peers' sockets. On Linux this is a `/proc/self/fd` path, which is valid only
    /// until `socket` is dropped.
    directory: PathBuf,
    reader: AbortHandle,
}

impl Notifier {
    /// Binds this peer's socket, and starts a task that delivers its notifications to `inbox`.
    pub(crate) fn open(paths: &Paths, own_id: i64, inbox: Inbox) -> io::Result<Self> {
        let (socket, receiver, directory) = system::bind(&paths.peers, &socket_name(own_id), paths.mode)?;
        let reader = tokio::spawn(read(receiver, inbox)).abort_handle();
        Ok(Self { own_id, socket, directory, reader })
    }

    /// The other peers that have a socket.
    pub(crate) fn others(&self) -> impl Iterator<Item = i64> {
        let files = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        files.filter_map(|file| socket_owner(&file.file_name())).filter(|&peer| peer != self.own_id)
    }

    /// Removes the socket files that killed processes have left behind. The caller must ensure that no peer is binding
    /// its socket at the same time.
    pub(crate) fn remove_stale(&self) {
        for address in self.others().map(|peer| self.directory.join(socket_name(peer))) {
            if self.socket.send_to(&[], &address).is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused)
            {
                let _ = fs::remove_file(address);
            }
        }
    }

    /// Sends notifications to a peer, without blocking.
    pub(crate) fn send(&self, peer: i64, grants: &[Notification]) {
        let address = self.directory.join(socket_name(peer));
        for grants in grants.chunks(ITEMS_MAX) {
            let mut datagram = Vec::with_capacity(grants.len() * ITEM_BYTES);
            for item in grants {
                datagram.extend_from_slice(&item.id.0.to_be_bytes());
                datagram.extend_from_slice(&item.token.get().to_be_bytes());
            }
            // The peer may have exited. If its socket is full, its waiters see the grant at their next poll.
            let _ = self.socket.send_to(&datagram, &address);
        }
    }

    /// Stops reading, and removes the socket's file.
    pub(crate) fn close(&self) {
        self.reader.abort();
        let _ = fs::remove_file(self.directory.join(socket_name(self.own_id)));
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        self.close();
    }
}

async fn read(receiver: Receiver, inbox: Inbox) {
    let mut datagram = vec![0; ITEM_BYTES * ITEMS_MAX];
    while let Ok(length) = receiver.recv(&mut datagram).await {
        for (id, hint) in items(&datagram[..length]) {
            inbox.deliver(id, if system::TRUSTS_DATAGRAMS { hint } else { Hint::Look });
        }
    }
}

fn items(datagram: &[u8]) -> impl Iterator<Item = (ClaimId, Hint)> {
    datagram.as_chunks::<ITEM_BYTES>().0.iter().filter_map(|item| {
        let (id, token) = item.split_first_chunk::<16>()?;
        let token = u64::from_be_bytes(*token.first_chunk::<8>()?);
        Some((ClaimId(u128::from_be_bytes(*id)), Hint::Held(Token::new(token)?)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_items_and_invalid_tokens_are_ignored() {
        assert_eq!(items(&[0; 23]).count(), 0);
        assert_eq!(items(&[0; 24]).count(), 0, "0 is no token");
        assert_eq!(items(&[0xff; 48]).count(), 0, "nor is 2^64 - 1");
        let mut datagram = 7u128.to_be_bytes().to_vec();
        datagram.extend_from_slice(&9u64.to_be_bytes());
        datagram.push(1);
        let read: Vec<_> = items(&datagram).collect();
        assert_eq!(read, [(ClaimId(7), Hint::Held(Token::new(9).unwrap()))]);
    }
}
