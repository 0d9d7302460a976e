//! The queue of one lock, and the database rows that store its claims.

use leasehold_core::ledger::{Entry, HandOver, Queue};
use leasehold_core::{ClaimId, Hint, Moment, Name, Token};
use rusqlite::Result;

use crate::schema::{ClaimRow, Sql};

#[derive(Debug, Default)]
pub(crate) struct StoredQueue {
    pub queue: Queue,
    /// The rows as last read or written, in queue order. Comparing them with `queue` gives the changes to write.
    rows: Vec<Row>,
}

/// The columns that identify a stored claim, and those that can change after it is inserted.
#[derive(Clone, Copy, Debug)]
struct Row {
    seq: i64,
    id: ClaimId,
    peer: i64,
    deadline: Moment,
    keep_until: Moment,
    token: Option<Token>,
    revoked: bool,
}

impl Row {
    fn of(seq: i64, peer: i64, entry: &Entry) -> Self {
        Self {
            seq,
            peer,
            id: entry.id,
            deadline: entry.deadline,
            keep_until: entry.keep_until,
            token: entry.token,
            revoked: entry.revoked,
        }
    }

    fn matches(&self, entry: &Entry) -> bool {
        self.deadline == entry.deadline
            && self.peer == peer_of(entry, self.peer)
            && self.keep_until == entry.keep_until
            && self.token == entry.token
            && self.revoked == entry.revoked
    }
}

/// The peer to store for a claim that `peer` has made. A held reservation has none, so that it outlasts that process.
fn peer_of(entry: &Entry, peer: i64) -> i64 {
    if entry.token.is_some() && entry.meta.is_reservation() { 0 } else { peer }
}

/// A notification for `peer` that its waiting claim `id` has been granted the lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Notification {
    pub peer: i64,
    pub id: ClaimId,
    pub token: Token,
}

impl Notification {
    pub(crate) fn hint(&self) -> Hint {
        Hint::Held(self.token)
    }
}

impl StoredQueue {
    pub(crate) fn load(sql: &Sql, name: &Name) -> Result<Self> {
        let stored = sql.claims(name)?;
        let rows = stored.iter().map(|s| Row::of(s.seq, s.peer, &s.entry)).collect();
        Ok(Self { queue: Queue::from_entries(stored.into_iter().map(|s| s.entry)), rows })
    }

    /// Whether any stored claim belongs to a peer other than `own_id`. The peer id 0 means that a claim has no peer.
    pub(crate) fn has_other_peers(&self, own_id: i64) -> bool {
        self.rows.iter().any(|row| row.peer != own_id && row.peer != 0)
    }

    pub(crate) fn other_peers(&self, own_id: i64) -> Vec<i64> {
        let mut other_peers: Vec<i64> =
            self.rows.iter().map(|r| r.peer).filter(|&p| p != own_id && p != 0).collect();
        other_peers.sort_unstable();
        other_peers.dedup();
        other_peers
    }

    /// The stored claims of `peers`, in queue order.
    pub(crate) fn claims_of(&self, peers: &[i64]) -> Vec<ClaimId> {
        self.rows.iter().filter(|row| peers.contains(&row.peer)).map(|row| row.id).collect()
    }

    /// Whether any of the first `ahead` claims belongs to another peer.
    pub(crate) fn waits_for_others(&self, own_id: i64, ahead: u32) -> bool {
        let mut rows = self.rows.iter();
        self.queue.entries().take(ahead as usize).any(|entry| {
            let row = rows.find(|row| row.id == entry.id);
            row.is_some_and(|row| row.peer != own_id && row.peer != 0)
        })
    }

    /// Whether the queue in memory still matches its stored rows, so that there is nothing to write.
    pub(crate) fn is_unchanged(&self) -> bool {
        let entries = self.queue.entries();
        entries.len() == self.rows.len()
            && entries.zip(&self.rows).all(|(entry, row)| row.id == entry.id && row.matches(entry))
    }

    /// Inserts, updates and deletes rows until they match the queue in memory. New rows belong to the peer `own_id`. Adds a
    /// notification for each written claim that is in `handoffs`, which must be sorted by claim id.
    pub(crate) fn store(
        &mut self,
        sql: &Sql,
        name: &Name,
        now: Moment,
        own_id: i64,
        handoffs: &[HandOver],
        notifications: &mut Vec<Notification>,
    ) -> Result<()> {
        let mut kept = Vec::with_capacity(self.queue.entries().len());
        let mut notify = |peer: i64, entry: &Entry| {
            if let Some(token) = entry.token
                && handoffs.binary_search_by_key(&entry.id, |h| h.id).is_ok()
            {
                notifications.push(Notification { peer, id: entry.id, token });
            }
        };
        let mut rows = self.rows.iter();
        let mut seq = self.rows.last().map_or(0, |row| row.seq);
        for entry in self.queue.entries() {
            // Claims are only appended and never reordered, so any row skipped on the way to this entry has left the
            // queue.
            let mut row = rows.next();
            while let Some(gone) = row.filter(|row| row.id != entry.id) {
                sql.delete(name, gone.seq)?;
                row = rows.next();
            }
            let (seq, peer) = match row {
                Some(row) if row.matches(entry) => {
                    kept.push(*row);
                    continue;
                }
                Some(row) if row.peer != peer_of(entry, row.peer) => {
                    sql.delete(name, row.seq)?;
                    sql.insert(
                        name,
                        &ClaimRow { seq: row.seq, peer: 0, written: now, entry: entry.clone() },
                    )?;
                    (row.seq, row.peer)
                }
                Some(row) => {
                    sql.update(name, row.seq, entry, now)?;
                    (row.seq, row.peer)
                }
                None => {
                    seq += 1;
                    let (peer, entry) = (peer_of(entry, own_id), entry.clone());
                    sql.insert(name, &ClaimRow { seq, peer, written: now, entry })?;
                    (seq, own_id)
                }
            };
            notify(peer, entry);
            kept.push(Row::of(seq, peer_of(entry, peer), entry));
        }
        for gone in rows {
            sql.delete(name, gone.seq)?;
        }
        self.rows = kept;
        Ok(())
    }
}
