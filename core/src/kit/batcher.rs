//! Batches concurrent requests, for engines where a round trip or a commit costs more than the items in it.
//!
//! Items submitted while a batch is in flight go into the next batch. There is no timer and no thread: the first
//! caller to be polled drives the batch in its own task, and if that caller is dropped another one takes over. An
//! uncontended caller therefore runs its batch in its own poll. A batch gets a task of its own only when many
//! callers wait for it, because otherwise each packet of the reply would wake them all.
//!
//! The batcher does not know what a batch does, only that it returns one result for each item.

mod slots;

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Wake, Waker, ready};

use tokio::task::coop;

use crate::sync::Unpoisoned;
use crate::util::Work;
use slots::Slots;

/// With more callers than this, waking them all costs more than spawning a driver task for the batch.
const WAKE_ALL_MAX: usize = 16;

/// Collects items into batches, one batch at a time, in the order in which they were submitted.
///
/// Clones share one queue and one batch in flight.
pub struct Batcher<Op, Out>(Arc<Shared<Op, Out>>);

struct Shared<Op, Out> {
    state: Mutex<State<Op, Out>>,
    run: Box<dyn Fn(Vec<Op>) -> Work<Vec<Out>> + Send + Sync>,
    spawn_driver: Box<dyn Fn(Work<()>) + Send + Sync>,
    size_max: usize,
    /// A [`BatchWaker`].
    waker: Waker,
}

struct State<Op, Out> {
    /// The items that wait for the next batch.
    queue: VecDeque<Waiting<Op>>,
    /// The batch in flight.
    flight: Option<InFlight<Out>>,
    slots: Slots<Out>,
    /// How many slot handles exist.
    handles: usize,
    /// How many handles have been polled at least once, and so can be expected to be polled again when they are woken.
    polled_handles: usize,
    /// The slot of the driver task, if there is one. That task runs the batches that dropped callers have left behind, or
    /// that more than [`WAKE_ALL_MAX`] callers wait for.
    driver: Option<usize>,
    /// The last task that was about to start a batch, identified by the address of its waker.
    last_task: Option<usize>,
    /// Whether the last batch had more than one item.
    contended: bool,
}

struct Waiting<Op> {
    slot: usize,
    size: usize,
    op: Op,
}

struct InFlight<Out> {
    slots: Vec<usize>,
    /// The batch's future. It is `None` while a handle has taken it out to poll it.
    work: Option<Work<Vec<Out>>>,
    /// Whether the batch's future has been woken since its last poll began.
    woken: bool,
}

/// What a handle does next, after it has unlocked the state.
enum Step<Op, Out> {
    /// Return the item's result, which is `None` if its batch panicked. If this was the last handle and work remains, the
    /// second field is a driver for that work. The handle must pass it to `spawn_driver`, because no other caller would run
    /// it.
    Return(Option<Out>, Option<Work<()>>),
    Start(Vec<Op>),
    Resume(Work<Vec<Out>>),
    /// Wake these other handles, and return `Pending`.
    Wait(Vec<Waker>),
    Idle,
}

impl<Op, Out> Clone for Batcher<Op, Out> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<Op, Out> fmt::Debug for Batcher<Op, Out> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batcher").finish_non_exhaustive()
    }
}

impl<Op: Send + 'static, Out: Send + 'static> Batcher<Op, Out> {
    /// Creates a batcher. `run` executes a batch and returns one result for each item, in order. A batch takes no further
    /// item once the sizes of its items add up to `size_max`.
    ///
    /// `spawn_driver` receives a future that drives the remaining batches, when the last caller has gone or when many
    /// callers wait. It should spawn that future, because a submitted item must be executed even if no caller waits for its
    /// result.
    pub fn new(
        size_max: usize,
        run: impl Fn(Vec<Op>) -> Work<Vec<Out>> + Send + Sync + 'static,
        spawn_driver: impl Fn(Work<()>) + Send + Sync + 'static,
    ) -> Self {
        let state = State {
            queue: VecDeque::new(),
            flight: None,
            slots: Slots::default(),
            handles: 0,
            polled_handles: 0,
            driver: None,
            last_task: None,
            contended: false,
        };
        Self(Arc::new_cyclic(|shared| Shared {
            state: Mutex::new(state),
            run: Box::new(run),
            spawn_driver: Box::new(spawn_driver),
            size_max,
            waker: Arc::new(BatchWaker(shared.clone())).into(),
        }))
    }

    /// Queues an item immediately, before the first poll. The returned future resolves to the item's result.
    ///
    /// # Cancel safety
    /// Dropping the future does not withdraw the item. Another caller, or the driver task, still runs the batch that
    /// contains it.
    pub fn submit(&self, op: Op, size: usize) -> Submitted<Op, Out> {
        let mut state = self.0.lock();
        let slot = state.take_slot();
        state.queue.push_back(Waiting { slot, size, op });
        drop(state);
        Submitted { handle: SlotHandle::new(&self.0, slot, false) }
    }
}

/// The future for the result of a submitted item.
#[must_use = "a future does nothing unless it is polled"]
pub struct Submitted<Op: Send + 'static, Out: Send + 'static> {
    handle: SlotHandle<Op, Out>,
}

impl<Op: Send + 'static, Out: Send + 'static> Future for Submitted<Op, Out> {
    type Output = Out;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Out> {
        // Use tokio's cooperative budget. If batches complete within one poll, a loop of requests would otherwise never
        // yield its thread.
        let progress = ready!(coop::poll_proceed(cx));
        let out = ready!(self.handle.poll(cx)).expect("a caller waits until its own item is answered");
        progress.made_progress();
        Poll::Ready(out)
    }
}

/// The driver task. It has no item of its own, and runs batches until none is in flight and the queue is empty.
struct Drive<Op: Send + 'static, Out: Send + 'static> {
    handle: SlotHandle<Op, Out>,
}

impl<Op: Send + 'static, Out: Send + 'static> Future for Drive<Op, Out> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.handle.poll(cx).map(|_idle| ())
    }
}

/// A caller's handle to its slot. Polling it may drive batches.
struct SlotHandle<Op: Send + 'static, Out: Send + 'static> {
    shared: Arc<Shared<Op, Out>>,
    /// `None` once the handle has taken its result or given up its slot.
    slot: Option<usize>,
    was_polled: bool,
    yielded: bool,
    driver: bool,
}

impl<Op: Send + 'static, Out: Send + 'static> SlotHandle<Op, Out> {
    fn new(shared: &Arc<Shared<Op, Out>>, slot: usize, driver: bool) -> Self {
        Self { shared: shared.clone(), slot: Some(slot), was_polled: false, yielded: driver, driver }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Out>> {
        let mut driven = false;
        loop {
            match self.step(cx, driven) {
                Step::Return(out, driver) => {
                    driver.into_iter().for_each(&self.shared.spawn_driver);
                    return Poll::Ready(Some(out.expect("the batch with this item panicked")));
                }
                Step::Idle => return Poll::Ready(None),
                Step::Wait(others) => {
                    others.into_iter().for_each(Waker::wake);
                    return Poll::Pending;
                }
                Step::Start(ops) => self.shared.advance(|shared| (shared.run)(ops)),
                Step::Resume(work) => self.shared.advance(|_| work),
            }
            driven = true;
        }
    }

    /// Decides what this handle does next. `driven` is whether it has already polled a batch during the current poll.
    fn step(&mut self, cx: &Context<'_>, driven: bool) -> Step<Op, Out> {
        let slot = self.slot.expect("polled after its answer");
        let shared = self.shared.clone();
        let state = &mut *shared.lock();
        if let Some(answer) = state.slots.take_result(slot) {
            self.slot = None;
            state.handles -= 1;
            state.polled_handles -= usize::from(self.was_polled);
            let driver = (state.handles == 0).then(|| state.create_driver(&shared)).flatten();
            return Step::Return(answer, driver);
        }
        if !std::mem::replace(&mut self.was_polled, true) {
            state.polled_handles += 1;
        }
        state.slots.set_waker(slot, None);
        let mut others = Vec::new();
        if let Some(flight) = &mut state.flight {
            if flight.woken && driven {
                // The batch was woken again during this poll, so yield instead of polling it again. Once a task has used up
                // its cooperative budget, tokio makes the batch return `Pending` and wake itself until the task yields. Wake
                // the other handles too, because this one may never be polled again.
                cx.waker().wake_by_ref();
                others = state.slots.take_wakers();
            } else if flight.woken
                && let Some(work) = flight.work.take()
            {
                flight.woken = false;
                return Step::Resume(work);
            }
        } else if state.queue.is_empty() {
            // Only the driver gets here. It retires under the same lock as the check for an empty queue. Otherwise a caller
            // that submits an item and is dropped in between would rely on a driver that is about to exit.
            self.retire(state);
            return Step::Idle;
        } else if self.driver && driven {
            // The driver yields between batches. If batches complete immediately, other threads could otherwise keep it busy
            // forever by submitting items.
            cx.waker().wake_by_ref();
        } else if !std::mem::replace(&mut self.yielded, true) && state.is_contended(cx.waker()) {
            // Other tasks have submitted items recently and will probably do so again. Yield once, so that their items can
            // join this batch.
            cx.waker().wake_by_ref();
        } else {
            return Step::Start(state.start(self.shared.size_max));
        }
        state.slots.set_waker(slot, Some(cx.waker()));
        Step::Wait(others)
    }

    /// Gives up the slot.
    fn retire(&mut self, state: &mut State<Op, Out>) {
        let Some(slot) = self.slot.take() else { return };
        state.handles -= 1;
        state.polled_handles -= usize::from(self.was_polled);
        if self.driver {
            state.driver = None;
            state.slots.release(slot);
        } else {
            state.slots.abandon(slot);
        }
    }
}

impl<Op: Send + 'static, Out: Send + 'static> Drop for SlotHandle<Op, Out> {
    fn drop(&mut self) {
        if self.slot.is_none() {
            return;
        }
        let shared = self.shared.clone();
        let mut state = shared.lock();
        self.retire(&mut state);
        if state.polled_handles > 0 {
            // This handle may have been the only one that was woken, so wake the others to take over.
            let wakers = state.slots.take_wakers();
            drop(state);
            wakers.into_iter().for_each(Waker::wake);
        } else if !self.driver
            && let Some(driver) = state.create_driver(&shared)
        {
            drop(state);
            (shared.spawn_driver)(driver);
        }
    }
}

impl<Op, Out> Shared<Op, Out> {
    fn lock(&self) -> MutexGuard<'_, State<Op, Out>> {
        self.state.lock().unpoisoned()
    }
}

impl<Op: Send + 'static, Out: Send + 'static> Shared<Op, Out> {
    /// Polls the batch in flight once. The state is unlocked during the poll, so other callers can submit items and be
    /// polled.
    fn advance(self: &Arc<Self>, work: impl FnOnce(&Self) -> Work<Vec<Out>>) {
        let on_panic = FailBatchOnPanic(self);
        let mut work = work(self);
        let polled = work.as_mut().poll(&mut Context::from_waker(&self.waker));
        std::mem::forget(on_panic);
        let mut state = self.lock();
        match polled {
            Poll::Pending => {
                let flight = state.flight.as_mut().expect("only who polls a batch ends it");
                flight.work = Some(work);
                let driver = (state.handles > WAKE_ALL_MAX).then(|| state.create_driver(self)).flatten();
                drop(state);
                driver.into_iter().for_each(&self.spawn_driver);
            }
            Poll::Ready(outs) => {
                let wakers = state.finish(outs.into_iter().map(Some));
                drop(state);
                wakers.into_iter().for_each(Waker::wake);
            }
        }
    }
}

/// Ends the batch without results if it panics, so that its callers panic too instead of waiting forever.
struct FailBatchOnPanic<'a, Op, Out>(&'a Shared<Op, Out>);

impl<Op, Out> Drop for FailBatchOnPanic<'_, Op, Out> {
    fn drop(&mut self) {
        let wakers = self.0.lock().finish(std::iter::empty());
        wakers.into_iter().for_each(Waker::wake);
    }
}

/// The waker of the batch in flight. It wakes every waiting handle, and the first one to be polled polls the batch. If it
/// woke only one chosen caller, and that caller's future were kept but not polled, all the others would stall.
///
/// With more than [`WAKE_ALL_MAX`] handles, it wakes only the driver task, provided that task has been polled and is
/// waiting. The callers can rely on the driver, because it runs on the engine's runtime and wakes them if it is dropped.
///
/// The reference is weak, because the batcher can own a socket that keeps the waker after a batch, as it does under TLS.
struct BatchWaker<Op, Out>(Weak<Shared<Op, Out>>);

impl<Op: Send + 'static, Out: Send + 'static> Wake for BatchWaker<Op, Out> {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let Some(shared) = self.0.upgrade() else { return };
        let mut state = shared.lock();
        let Some(flight) = &mut state.flight else { return };
        flight.woken = true;
        if flight.work.is_none() {
            // A handle is polling the batch right now, and checks `woken` afterwards.
            return;
        }
        let driver = state.driver.filter(|_| state.handles > WAKE_ALL_MAX).and_then(|i| state.slots.waker(i));
        let wakers = driver.map_or_else(|| state.slots.take_wakers(), |driver| vec![driver]);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl<Op: Send + 'static, Out: Send + 'static> State<Op, Out> {
    /// Creates the driver's future, unless no work remains or a driver already exists.
    fn create_driver(&mut self, shared: &Arc<Shared<Op, Out>>) -> Option<Work<()>> {
        if (self.flight.is_none() && self.queue.is_empty()) || self.driver.is_some() {
            return None;
        }
        let slot = self.take_slot();
        self.driver = Some(slot);
        Some(Box::pin(Drive { handle: SlotHandle::new(shared, slot, true) }))
    }
}

impl<Op, Out> State<Op, Out> {
    /// Allocates a slot for a new handle, and counts that handle.
    fn take_slot(&mut self) -> usize {
        self.handles += 1;
        self.slots.allocate()
    }

    /// Whether several callers have been active recently: the last batch had more than one item, or the previous call came
    /// from another task. Records the current task for the next call.
    fn is_contended(&mut self, waker: &Waker) -> bool {
        let task = waker.data().addr();
        let another = self.last_task.replace(task).is_some_and(|last| last != task);
        self.contended || another
    }

    /// Takes the next batch's items from the queue, and marks that batch as in flight.
    fn start(&mut self, size_max: usize) -> Vec<Op> {
        let mut slots = Vec::with_capacity(self.queue.len());
        let mut ops = Vec::with_capacity(self.queue.len());
        let mut size = 0;
        while size < size_max
            && let Some(next) = self.queue.pop_front()
        {
            size += next.size;
            slots.push(next.slot);
            ops.push(next.op);
        }
        self.contended = ops.len() > 1;
        self.flight = Some(InFlight { slots, work: None, woken: false });
        ops
    }

    /// Ends the batch in flight and stores its results. An item without a result is marked as failed, which makes its caller
    /// panic. Returns the wakers of all waiting handles, because each must either take its result or start the next batch.
    fn finish(&mut self, mut outs: impl Iterator<Item = Option<Out>>) -> Vec<Waker> {
        let flight = self.flight.take().expect("only who polls a batch ends it");
        let wakers = self.slots.take_wakers();
        for slot in flight.slots {
            self.slots.fill(slot, outs.next().flatten());
        }
        wakers
    }
}

#[cfg(test)]
mod tests;
