//! The registry of this client's tasks that wait for a notification, and the notifications received recently.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};

use hashbrown::HashMap;
use leasehold_core::Name;
use leasehold_core::kit::ordered::Key;
use leasehold_core::sync::Unpoisoned;
use tokio::sync::oneshot;

/// How many recent notifications are kept, so that a task that subscribes just after reading a queue does not miss any.
const REMEMBERED: usize = 1024;

/// What may have happened to a contender.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    /// The contender may have been removed, or it has to reread its queue.
    Gone(Key),
    /// The contender has been admitted.
    Admitted(Key),
}

/// What a task subscribes to: one event on one lock.
type Topic = (Name, Event);

/// Wakes local waiters when a contender ahead of them may be gone, or when any client has admitted them.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The sequence number of the latest notification.
    last: u64,
    /// Notifications up to this sequence number have been forgotten. A subscriber with an older stamp wakes at once,
    /// because it may have missed one of them.
    floor: u64,
    recent: HashMap<Topic, u64>,
    order: VecDeque<(u64, Topic)>,
    waiting: HashMap<Topic, Vec<(u64, oneshot::Sender<()>)>>,
    /// The id of the latest subscription.
    last_id: u64,
}

impl Subscriptions {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unpoisoned()
    }

    /// The sequence number of the latest notification. A queue that is read after this call reflects all notifications up to it.
    pub(crate) fn stamp(&self) -> u64 {
        self.lock().last
    }

    /// Records a notification, and wakes its subscribers.
    pub(crate) fn notify(&self, name: &Name, event: Event) {
        let topic = (name.clone(), event);
        let state = &mut *self.lock();
        state.last += 1;
        state.recent.insert(topic.clone(), state.last);
        state.order.push_back((state.last, topic.clone()));
        if state.order.len() > REMEMBERED
            && let Some((number, oldest)) = state.order.pop_front()
        {
            state.floor = number;
            if state.recent.get(&oldest) == Some(&number) {
                state.recent.remove(&oldest);
            }
        }
        wake(state.waiting.remove(&topic));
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

    /// The number of distinct notifications that tasks are waiting for.
    pub(crate) fn subscriptions(&self) -> usize {
        self.lock().waiting.len()
    }

    /// Returns a future that completes once this notification has arrived after `stamp`.
    pub(crate) fn subscribe(self: &Arc<Self>, name: &Name, event: Event, stamp: u64) -> Subscription {
        let topic = (name.clone(), event);
        let (sender, receiver) = oneshot::channel();
        let state = &mut *self.lock();
        state.last_id += 1;
        let number = state.last_id;
        if stamp < state.floor || state.recent.get(&topic).is_some_and(|latest| *latest > stamp) {
            wake(Some(vec![(number, sender)]));
        } else {
            state.waiting.entry(topic.clone()).or_default().push((number, sender));
        }
        Subscription { waiters: Arc::clone(self), topic, number, receiver }
    }
}

fn wake(waiting: Option<Vec<(u64, oneshot::Sender<()>)>>) {
    for (_, sender) in waiting.into_iter().flatten() {
        // The subscriber may have been dropped.
        let _ = sender.send(());
    }
}

/// A future that completes when its notification arrives.
#[derive(Debug)]
pub(crate) struct Subscription {
    waiters: Arc<Subscriptions>,
    topic: Topic,
    number: u64,
    receiver: oneshot::Receiver<()>,
}

impl Future for Subscription {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.receiver).poll(cx).map(drop)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let state = &mut *self.waiters.lock();
        if let Some(waiting) = state.waiting.get_mut(&self.topic) {
            waiting.retain(|(number, _)| *number != self.number);
            if waiting.is_empty() {
                state.waiting.remove(&self.topic);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_notification_wakes_only_subscribers_with_older_stamps() {
        let waiters = Arc::new(Subscriptions::default());
        let (name, gone) = (Name::new("m").unwrap(), || Event::Gone("k".into()));
        let before = waiters.stamp();
        let waits = waiters.subscribe(&name, gone(), before);
        let others = [Event::Gone("other".into()), Event::Admitted("k".into())]
            .map(|n| waiters.subscribe(&name, n, before));
        waiters.notify(&name, gone());
        assert!(waits.now_or_never().is_some());
        assert!(others.into_iter().all(|other| other.now_or_never().is_none()));
        assert!(waiters.subscribe(&name, gone(), before).now_or_never().is_some());
        assert!(waiters.subscribe(&name, gone(), waiters.stamp()).now_or_never().is_none());
        assert!(waiters.lock().waiting.is_empty(), "whoever goes listens no more");
    }

    #[test]
    fn missed_or_forgotten_notifications_wake_all_subscribers() {
        let waiters = Arc::new(Subscriptions::default());
        let (name, gone) = (Name::new("m").unwrap(), || Event::Gone("k".into()));
        let before = waiters.stamp();
        let waits = waiters.subscribe(&name, gone(), before);
        waiters.notify_all();
        assert!(waits.now_or_never().is_some());
        let before = waiters.stamp();
        for nth in 0..=REMEMBERED {
            waiters.notify(&name, Event::Gone(nth.to_string().into()));
        }
        assert!(waiters.subscribe(&name, gone(), before).now_or_never().is_some());
        assert!(waiters.subscribe(&name, gone(), waiters.stamp()).now_or_never().is_none());
    }
}
