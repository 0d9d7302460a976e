//! The registry of this client's tasks that wait for a notification, and the notifications received recently.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use hashbrown::HashMap;
use leasehold_core::Name;
use leasehold_core::kit::ordered::Key;
use tokio::sync::oneshot;

/// How many notifications are kept for tasks that have read a queue but not yet subscribed.
const REMEMBERED: usize = 1024;

/// What may have happened to a contender.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum News {
    /// It is gone, or has to reread its queue.
    Gone(Key),
    /// It has been admitted.
    Admitted(Key),
}

type What = (Name, News);

/// Wakes local waiters when a contender ahead of them may be gone, or when any client has admitted them.
#[derive(Debug, Default)]
pub(crate) struct Waiters(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The sequence number of the latest notification.
    last: u64,
    /// A subscriber with an older stamp wakes at once, because it may have missed a notification.
    floor: u64,
    recent: HashMap<What, u64>,
    order: VecDeque<(u64, What)>,
    waiting: HashMap<What, Vec<(u64, oneshot::Sender<()>)>>,
    /// The id of the latest subscription.
    listeners: u64,
}

impl Waiters {
    fn lock(&self) -> MutexGuard<'_, State> {
        // A panic cannot leave this state half updated.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The sequence number of the latest notification. A queue that is read after this call reflects all notifications up to it.
    pub(crate) fn stamp(&self) -> u64 {
        self.lock().last
    }

    /// Records a notification, and wakes its subscribers.
    pub(crate) fn notify(&self, name: &Name, news: News) {
        let what = (name.clone(), news);
        let state = &mut *self.lock();
        state.last += 1;
        state.recent.insert(what.clone(), state.last);
        state.order.push_back((state.last, what.clone()));
        if state.order.len() > REMEMBERED
            && let Some((number, oldest)) = state.order.pop_front()
        {
            state.floor = number;
            if state.recent.get(&oldest) == Some(&number) {
                state.recent.remove(&oldest);
            }
        }
        wake(state.waiting.remove(&what));
    }

    /// Wakes all subscribers, because notifications may have been missed.
    pub(crate) fn notify_all(&self) {
        let state = &mut *self.lock();
        state.last += 1;
        state.floor = state.last;
        state.recent.clear();
        state.order.clear();
        state.waiting.drain().for_each(|(_, waiting)| wake(Some(waiting)));
    }

    /// For how many different notifications tasks are waiting.
    pub(crate) fn subscriptions(&self) -> usize {
        self.lock().waiting.len()
    }

    /// Returns a future that completes once this notification has arrived after `stamp`.
    pub(crate) fn subscribe(self: &Arc<Self>, name: &Name, news: News, stamp: u64) -> Waiter {
        let what = (name.clone(), news);
        let (tell, told) = oneshot::channel();
        let state = &mut *self.lock();
        state.listeners += 1;
        let number = state.listeners;
        if stamp < state.floor || state.recent.get(&what).is_some_and(|news| *news > stamp) {
            wake(Some(vec![(number, tell)]));
        } else {
            state.waiting.entry(what.clone()).or_default().push((number, tell));
        }
        Waiter { waiters: Arc::clone(self), what, number, told }
    }
}

fn wake(waiting: Option<Vec<(u64, oneshot::Sender<()>)>>) {
    for (_, tell) in waiting.into_iter().flatten() {
        // The subscriber may have been dropped.
        let _ = tell.send(());
    }
}

/// A future that completes when its notification arrives.
#[derive(Debug)]
pub(crate) struct Waiter {
    waiters: Arc<Waiters>,
    what: What,
    number: u64,
    told: oneshot::Receiver<()>,
}

impl Future for Waiter {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.told).poll(cx).map(drop)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let state = &mut *self.waiters.lock();
        if let Some(waiting) = state.waiting.get_mut(&self.what) {
            waiting.retain(|(number, _)| *number != self.number);
            if waiting.is_empty() {
                state.waiting.remove(&self.what);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn news_is_heard_before_and_after_it_is_listened_for_but_not_again() {
        let waiters = Arc::new(Waiters::default());
        let (name, gone) = (Name::new("m").unwrap(), || News::Gone("k".into()));
        let before = waiters.stamp();
        let waits = waiters.subscribe(&name, gone(), before);
        let others = [News::Gone("other".into()), News::Admitted("k".into())]
            .map(|n| waiters.subscribe(&name, n, before));
        waiters.notify(&name, gone());
        assert!(waits.now_or_never().is_some());
        assert!(others.into_iter().all(|other| other.now_or_never().is_none()));
        assert!(waiters.subscribe(&name, gone(), before).now_or_never().is_some());
        assert!(waiters.subscribe(&name, gone(), waiters.stamp()).now_or_never().is_none());
        assert!(waiters.lock().waiting.is_empty(), "whoever goes listens no more");
    }

    #[test]
    fn what_was_missed_or_forgotten_concerns_everybody() {
        let waiters = Arc::new(Waiters::default());
        let (name, gone) = (Name::new("m").unwrap(), || News::Gone("k".into()));
        let before = waiters.stamp();
        let waits = waiters.subscribe(&name, gone(), before);
        waiters.notify_all();
        assert!(waits.now_or_never().is_some());
        let before = waiters.stamp();
        for nth in 0..=REMEMBERED {
            waiters.notify(&name, News::Gone(nth.to_string().into()));
        }
        assert!(waiters.subscribe(&name, gone(), before).now_or_never().is_some());
        assert!(waiters.subscribe(&name, gone(), waiters.stamp()).now_or_never().is_none());
    }
}
