//! Tells a caller that has waited who has its lock, why, and until when.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use leasehold::clock::BootClock;
use leasehold::{Clock, Moment, Name, Query};
use leasehold_core::engine::describe_holders;
use leasehold_core::sync::Unpoisoned;
use tokio::sync::OnceCell;

use crate::runtime::within;
use crate::{Connection, Kind, Request, Result};

/// After this long, a waiter lists its lock. Callers that follow within the same time share that listing and its message.
const LIST_AFTER: Duration = Duration::from_secs(3);
/// A call that gives up earlier lists its lock then, unless its timeout is shorter than this. It waits this long for the answer.
const SHORT: Duration = Duration::from_secs(1);
/// A connection lists nothing while calls for this many other locks have waited within `LIST_AFTER`. Its engine may then be overloaded,
/// and each listing would slow it further.
const BUSY_LOCKS_MAX: usize = 8;
/// The most entries of [`Listings`].
const ENTRIES_MAX: usize = 8 * BUSY_LOCKS_MAX;
/// How many locks of a request are read. Each is read by its name, because a listing of their prefix scans all keys on some engines.
const READ_MAX: usize = 8;
/// How many locks a message names.
const NAMED_MAX: usize = 3;

type Listing = Arc<OnceCell<Option<String>>>;

/// A connection's recent listings, by the locks of the request, each with the time until which it is shared.
#[derive(Default)]
pub(crate) struct Listings(Mutex<HashMap<Vec<Name>, (Moment, Listing)>>);

impl Listings {
    fn get(&self, names: &[Name]) -> Listing {
        let (mut listings, now) = (self.0.lock().unpoisoned(), BootClock.now());
        listings.retain(|_, (until, _)| *until > now);
        if let Some((_, listing)) = listings.get(names) {
            return Arc::clone(listing);
        }
        let listing = Arc::new(OnceCell::new_with((listings.len() >= BUSY_LOCKS_MAX).then_some(None)));
        if listings.len() < ENTRIES_MAX {
            listings.insert(names.to_vec(), (now + LIST_AFTER, Arc::clone(&listing)));
        }
        listing
    }
}

impl Request {
    /// Awaits `wait`, whose `None` means busy. If it takes long, logs the holders, and keeps them for [`Self::busy_message`].
    pub(crate) async fn naming_holders<T>(
        &self,
        connection: &Connection,
        wait: impl Future<Output = Result<Option<T>>>,
    ) -> Result<Option<T>> {
        let timeout = self.timeout.unwrap_or(Duration::MAX);
        if timeout < SHORT {
            return wait.await;
        }
        let mut wait = pin!(wait);
        let early = within(Some(LIST_AFTER), &mut wait).await;
        if let Some(result @ (Ok(Some(_)) | Err(_))) = early {
            return result;
        }
        // Boxed, to keep the future of an uncontended call small.
        let mut list = Box::pin(async {
            let listing = connection.listings.get(&self.locks);
            let holders = listing.get_or_init(|| self.log_holders(connection)).await;
            let when = if timeout > LIST_AFTER { "early in the wait, " } else { "" };
            *self.holders.lock().unpoisoned() = holders.as_ref().map(|holders| format!("{when}{holders}"));
        });
        let result = match early {
            Some(busy) => busy,
            None => match select(wait, &mut list).await {
                Either::Left((result, _)) => result,
                Either::Right(((), wait)) => return wait.await,
            },
        };
        if matches!(result, Ok(None)) {
            within(Some(SHORT), list).await;
        }
        result
    }

    /// Reads the first locks, and logs and returns their holders. `None` if that fails or shows none.
    async fn log_holders(&self, connection: &Connection) -> Option<String> {
        let client = connection.client(&self.spec.names[0], None).await.ok()?;
        let reads = self.locks.iter().take(READ_MAX).map(|name| client.inspect(Query::exactly(name)));
        let (mut named, mut is_reserved, read_at) = (Vec::new(), false, BootClock.wall_micros());
        for mut queue in join_all(reads).await.into_iter().flatten().flat_map(|page| page.queues) {
            // A call for several locks holds some of them itself.
            queue.claims.retain(|claim| {
                claim.is_held()
                    && (self.spec.kind != Kind::All
                        || claim.meta.is_reservation()
                        || *claim.meta.owner != *client.owner())
            });
            if named.len() < NAMED_MAX && !queue.claims.is_empty() && self.locks.contains(&queue.name) {
                is_reserved |= queue.claims.iter().any(|claim| claim.meta.is_reservation());
                let holders = describe_holders(&queue.claims, read_at);
                named.push(format!("`{}` was held by {holders}", queue.name));
            }
        }
        let holders = (!named.is_empty()).then(|| named.join("; "))?;
        let message = format!("a call has had to wait for {}: {holders}", self.describe());
        // Waiting for other work is normal, but a reservation can last for days.
        if is_reserved {
            connection.log.warn(message);
        } else {
            connection.log.info(message);
        }
        Some(holders)
    }
}
