//! Routes hints to waiting claims. An engine delivers the notifications it receives to an [`Inbox`], which
//! provides the streams for [`Engine::watch`](crate::Engine::watch).

use std::collections::VecDeque;
use std::hash::{BuildHasherDefault, Hasher};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use futures_util::Stream;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;

use crate::claim::ClaimId;
use crate::engine::{Hint, Hints};
use crate::sync::Unpoisoned;

/// How many hints are kept for claims that have no watcher yet. The notification of a grant can arrive before the waiter has
/// read the reply to its `join`.
const EARLY_HINTS_MAX: usize = 1024;

/// Holds the hints for each claim until its watcher reads them. An in-process engine can also keep its own state, `T`, under
/// the same mutex. Clones are cheap and share their state.
#[derive(Debug)]
pub struct Inbox<T = ()>(Arc<Shared<T>>);

#[derive(Debug)]
struct Shared<T> {
    state: Mutex<State<T>>,
    /// How many times [`Inbox::look`] has told all watchers to recheck. It changes only while `state` is locked.
    looks: AtomicU64,
}

/// The state that the inbox's mutex protects.
#[derive(Debug)]
pub(crate) struct State<T> {
    pub(crate) slots: Slots,
    pub(crate) extra: T,
}

#[derive(Debug, Default)]
pub(crate) struct Slots {
    watched: HashMap<ClaimId, Slot, BuildHasherDefault<IdHasher>>,
    early: VecDeque<(ClaimId, Hint)>,
}

/// One watcher's unread hint, and its waker.
#[derive(Debug, Default)]
struct Slot {
    /// Only the latest hint is kept, because it supersedes the earlier ones.
    hint: Option<Hint>,
    waker: Option<Waker>,
}

impl Slot {
    fn put(&mut self, hint: Hint) -> Option<Waker> {
        // `Hint::Look` must not replace an unread hint, which may say that the claim is held.
        if !(hint == Hint::Look && self.hint.is_some()) {
            self.hint = Some(hint);
        }
        self.waker.take()
    }
}

/// A hasher that uses the low bits of a claim id as its hash, which is enough because claim ids are random.
#[derive(Debug, Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }

    fn write_u128(&mut self, id: u128) {
        self.0 = id as u64;
    }
}

impl Slots {
    /// Stores a hint for the claim's watcher, even if the watcher does not exist yet. Returns the waker that the caller must
    /// wake.
    pub(crate) fn put(&mut self, id: ClaimId, hint: Hint) -> Option<Waker> {
        if let Some(slot) = self.watched.get_mut(&id) {
            return slot.put(hint);
        }
        if self.early.len() == EARLY_HINTS_MAX {
            self.early.pop_front();
        }
        self.early.push_back((id, hint));
        None
    }

    fn take_early(&mut self, id: ClaimId) -> Option<Hint> {
        let at = self.early.iter().rposition(|(early, _)| *early == id)?;
        self.early.remove(at).map(|(_, hint)| hint)
    }
}

impl Default for Inbox {
    fn default() -> Self {
        Self::with_extra(())
    }
}

impl<T> Clone for Inbox<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: Send + 'static> Inbox<T> {
    /// Creates an inbox that keeps `extra` under its mutex.
    pub(crate) fn with_extra(extra: T) -> Self {
        let state = Mutex::new(State { slots: Slots::default(), extra });
        Self(Arc::new(Shared { state, looks: AtomicU64::default() }))
    }

    /// Delivers a hint to the claim's watcher. If the claim has no watcher yet, the hint is kept for it.
    pub fn deliver(&self, id: ClaimId, hint: Hint) {
        let waker = self.lock().slots.put(id, hint);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Tells every watcher to recheck its claim, for example after a lost connection.
    pub fn look(&self) {
        let mut state = self.lock();
        self.0.looks.fetch_add(1, Ordering::Relaxed);
        let woken =
            state.slots.watched.iter_mut().filter_map(|(id, slot)| Some((*id, slot.put(Hint::Look)?)));
        let mut woken: Vec<(ClaimId, Waker)> = woken.collect();
        drop(state);
        // Sort the wakers, because a hash map's order is arbitrary and a simulation must be deterministic.
        woken.sort_unstable_by_key(|(id, _)| *id);
        for (_, waker) in woken {
            waker.wake();
        }
    }

    /// Streams the hints for a claim, starting with one that arrived shortly before this call, if any. A claim may have only
    /// one watcher. The stream yields nothing after `Hint::Held`.
    pub fn watch(&self, id: ClaimId) -> Hints {
        let looks = self.0.looks.load(Ordering::Relaxed);
        Box::pin(Watcher { inbox: self.clone(), id, stage: Stage::Opened { looks } })
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.0.state.lock().unpoisoned()
    }
}

struct Watcher<T: Send + 'static> {
    inbox: Inbox<T>,
    id: ClaimId,
    stage: Stage,
}

#[derive(Clone, Copy)]
enum Stage {
    /// The watcher has not been polled yet. `looks` is the value that `Shared::looks` had when the watcher was created.
    Opened { looks: u64 },
    /// The watcher has a slot in `Slots::watched`.
    Watching,
    /// The watcher has yielded `Hint::Held`, which is its last hint.
    Over,
}

impl<T: Send> Stream for Watcher<T> {
    type Item = Hint;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Hint>> {
        let Self { inbox, id, stage } = &mut *self;
        let State { slots, .. } = &mut *inbox.lock();
        let early = match *stage {
            Stage::Opened { looks } => {
                let missed = inbox.0.looks.load(Ordering::Relaxed) != looks;
                slots.take_early(*id).or(missed.then_some(Hint::Look))
            }
            Stage::Watching => None,
            Stage::Over => return Poll::Pending,
        };
        let mut slot = match slots.watched.entry(*id) {
            Entry::Occupied(slot) => slot,
            Entry::Vacant(room) => room.insert_entry(Slot { hint: early, waker: None }),
        };
        *stage = Stage::Watching;
        let Some(hint) = slot.get_mut().hint.take() else {
            slot.get_mut().waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        if let Hint::Held(_) = hint {
            slot.remove();
            *stage = Stage::Over;
        }
        Poll::Ready(Some(hint))
    }
}

impl<T: Send> Drop for Watcher<T> {
    fn drop(&mut self) {
        if let Stage::Watching = self.stage {
            self.inbox.lock().slots.watched.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt};

    use super::*;
    use crate::token::Token;

    #[test]
    fn an_early_held_hint_is_kept_and_not_overwritten() {
        let inbox = Inbox::default();
        let held = Hint::Held(Token::new(7).unwrap());
        inbox.deliver(ClaimId(1), held);
        let mut hints = inbox.watch(ClaimId(1));
        inbox.look();
        assert_eq!(hints.next().now_or_never(), Some(Some(held)));
        assert_eq!(hints.next().now_or_never(), None);
    }

    #[test]
    fn held_is_the_last_hint_and_dropped_watchers_leave_no_slot() {
        let inbox = Inbox::default();
        let held = Hint::Held(Token::new(7).unwrap());
        let (mut first, second) = (inbox.watch(ClaimId(1)), inbox.watch(ClaimId(2)));
        inbox.look();
        assert_eq!(first.next().now_or_never(), Some(Some(Hint::Look)));
        inbox.deliver(ClaimId(1), held);
        inbox.look();
        assert_eq!(first.next().now_or_never(), Some(Some(held)));
        assert_eq!(first.next().now_or_never(), None);
        drop((first, second));
        let slots = &inbox.lock().slots;
        assert!(slots.watched.is_empty() && slots.early.is_empty());
    }
}
