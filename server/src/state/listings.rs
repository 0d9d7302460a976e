//! The listings that clients are paging through over HTTP, and what the engine has kept for each.
//!
//! A client names its listing by a random id. If this replica does not know the id, the engine scans again, so a listing may be
//! forgotten at any time, and may continue at another replica.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hashbrown::HashMap;
use leasehold::{ListingHandle, Moment};
use leasehold_core::sync::Unpoisoned;

/// A listing is forgotten if no page is requested for this long.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Once all listings together keep more than this, those that have been idle longest are forgotten.
const BYTES_MAX: usize = 64 << 20;
/// Each listing counts as at least this large, which limits their number.
const BYTES_MIN: usize = 64 << 10;

/// The name of the principal, and the listing's id.
pub(crate) type Key = (Arc<str>, u128);

/// Each listing's handle, and the time of its last page.
#[derive(Default)]
pub(crate) struct Listings(Mutex<HashMap<Key, (ListingHandle, Moment)>>);

impl Listings {
    /// Removes a listing to read its next page. An unknown listing gets a new handle.
    pub(crate) fn take(&self, key: &Key) -> ListingHandle {
        self.0.lock().unpoisoned().remove(key).map(|(handle, _)| handle).unwrap_or_default()
    }

    /// Keeps an unfinished listing for its next page.
    pub(crate) fn put(&self, key: Key, handle: ListingHandle, now: Moment) {
        if handle.bytes() == 0 {
            return;
        }
        let (mut listings, size) =
            (self.0.lock().unpoisoned(), |handle: &ListingHandle| handle.bytes().max(BYTES_MIN));
        while size(&handle) + listings.values().map(|(other, _)| size(other)).sum::<usize>() > BYTES_MAX
            && let Some(oldest) =
                listings.iter().min_by_key(|(_, (_, used))| *used).map(|(key, _)| key.clone())
        {
            listings.remove(&oldest);
        }
        listings.insert(key, (handle, now));
    }

    /// Frees the listings that their clients have abandoned.
    pub(crate) fn forget_idle(&self, now: Moment) {
        self.0.lock().unpoisoned().retain(|_, (_, used)| now.since(*used) < IDLE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(listings: &Listings, id: u128, bytes: usize) {
        let handle = ListingHandle::new();
        handle.keep(&Arc::new(()), (), bytes);
        listings.put(("team".into(), id), handle, Moment::BOOT + Duration::from_secs(id as u64));
    }

    fn kept(listings: &Listings) -> Vec<u128> {
        (1..=3).filter(|id| listings.take(&("team".into(), *id)).bytes() > 0).collect()
    }

    #[test]
    fn the_oldest_listing_makes_room_only_above_the_limit() {
        for (bytes, expected) in
            [(BYTES_MAX / 3, &[1, 2, 3][..]), (BYTES_MAX / 2, &[2, 3]), (BYTES_MAX * 2, &[3])]
        {
            let listings = Listings::default();
            (1..=3).for_each(|id| put(&listings, id, bytes));
            assert_eq!(kept(&listings), expected);
        }
    }

    #[test]
    fn only_abandoned_listings_are_freed() {
        let listings = Listings::default();
        (1..=3).for_each(|id| put(&listings, id, 1));
        listings.forget_idle(Moment::BOOT + IDLE_MAX + Duration::from_secs(2));
        assert_eq!(kept(&listings), [3]);
    }

    #[test]
    fn a_listing_serves_only_its_own_principal() {
        let listings = Listings::default();
        put(&listings, 1, 1);
        assert_eq!(listings.take(&("other".into(), 1)).bytes(), 0);
        assert_eq!(kept(&listings), [1]);
    }
}
