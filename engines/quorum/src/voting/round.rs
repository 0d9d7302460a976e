//! A round: at most one request to each node, so that no node votes twice. The caller's task polls the replies.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold_core::clock::Sleep;
use leasehold_core::{Batch, Error, ErrorKind, Outcome, Reply, Result};
use smallvec::SmallVec;

use crate::config::Order;
use crate::state::node::{Node, PerNode};
use crate::state::shared::Shared;
use crate::voting::waker::ThresholdWaker;

/// A request to one node.
#[derive(Debug)]
pub(crate) struct Call<T> {
    pub(crate) node: usize,
    /// The pending reply; `None` once the node has answered.
    pub(crate) reply: Option<Reply<T>>,
    pub(crate) answers: Batch<Result<T>>,
    /// See [`Reply::was_resent`].
    pub(crate) resent: bool,
}

impl<T> Call<T> {
    /// Whether the node has answered every item without an error.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.reply.is_none() && self.answers.iter().all(Result::is_ok)
    }

    /// Stores the reply, and marks the node as suspect if it contains a transient error.
    fn record_reply(&mut self, node: &Node, answers: Batch<Result<T>>) {
        node.set_responsive(!answers.iter().any(|a| a.as_ref().is_err_and(Error::is_transient)));
        self.answers = answers;
        self.resent = self.reply.take().is_some_and(|reply| reply.was_resent());
    }
}

/// The requests of one round.
#[derive(Debug)]
pub(crate) struct Round<T> {
    pub(crate) calls: PerNode<Call<T>>,
    /// Whether the time for replies has run out.
    pub(crate) timed_out: bool,
}

impl<T> Round<T> {
    pub(crate) fn new() -> Self {
        Self { calls: SmallVec::new(), timed_out: false }
    }

    pub(crate) fn ask(&mut self, node: usize, reply: Reply<T>) {
        self.calls.push(Call { node, reply: Some(reply), answers: Batch::new(), resent: false });
    }

    /// The number of nodes that have answered, including with an error.
    pub(crate) fn answered(&self) -> usize {
        self.calls.iter().filter(|call| call.reply.is_none()).count()
    }

    /// Whether all nodes have answered.
    pub(crate) fn is_answered(&self) -> bool {
        self.answered() == self.calls.len()
    }

    /// Whether to stop waiting for replies. True if the round has timed out, if all nodes have answered, or if `enough`
    /// nodes have answered and all others are suspect (their last request failed or timed out).
    pub(crate) fn is_settled(&self, nodes: &[Node], enough: usize) -> bool {
        let answered = self.answered();
        let pending = || self.calls.iter().filter(|call| call.reply.is_some());
        self.timed_out
            || answered == self.calls.len()
            || (answered >= enough && pending().all(|call| nodes[call.node].is_suspect()))
    }

    /// The answers to the item at `at` of each request.
    pub(crate) fn answers(&self, at: usize) -> impl Iterator<Item = (usize, &Result<T>)> {
        self.calls.iter().filter_map(move |call| Some((call.node, call.answers.get(at)?)))
    }

    /// Collects replies until `decide` returns a result. On a timeout, calls `decide` one last time. The task is not
    /// woken for fewer than `enough` replies.
    pub(crate) async fn until<D>(
        &mut self,
        shared: &Shared,
        timeout: Duration,
        enough: usize,
        mut decide: impl FnMut(&Self) -> Option<D>,
    ) -> Option<D> {
        let Shared { nodes, env, config, .. } = shared;
        if config.order == Order::OneByOne {
            // Boxed, so that this rare path does not enlarge every round's future.
            Box::pin(self.ask_sequentially(shared, timeout)).await;
            return decide(self);
        }
        let threshold = Arc::new(ThresholdWaker::default());
        let reply_wakers: PerNode<Waker> =
            (0..self.calls.len()).map(|nth| threshold.reply_waker(nth)).collect();
        let mut sleep: Option<Sleep> = None;
        let mut woken = u64::MAX;
        poll_fn(|cx| {
            threshold.register(cx.waker());
            if self.poll_replies(nodes, std::mem::take(&mut woken) | threshold.take(), &reply_wakers)
                && let Some(decision) = decide(self)
            {
                return Poll::Ready(Some(decision));
            }
            if threshold.wake_at(enough.saturating_sub(self.answered()).max(1)) {
                // Yield instead of looping. Once the task has used up tokio's cooperative budget, every reply stays
                // pending and wakes it again, so a loop would never end.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let asleep = sleep.get_or_insert_with(|| env.clock.sleep_until(env.now() + timeout));
            if asleep.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            self.timed_out = true;
            for call in self.calls.iter().filter(|call| call.reply.is_some()) {
                nodes[call.node].set_responsive(false);
            }
            Poll::Ready(decide(self))
        })
        .await
    }

    /// Asks the nodes in sequence, each with its own timeout.
    async fn ask_sequentially(&mut self, shared: &Shared, timeout: Duration) {
        for call in &mut self.calls {
            let Some(reply) = &mut call.reply else { continue };
            let node = &shared.nodes[call.node];
            match shared.env.clock.in_time(shared.env.now() + timeout, reply).await {
                Some(answers) => call.record_reply(node, answers),
                None => node.set_responsive(false),
            }
        }
        self.timed_out = true;
    }

    /// Polls the replies whose bits are set in `woken`. Returns whether any has completed.
    fn poll_replies(&mut self, nodes: &[Node], woken: u64, reply_wakers: &[Waker]) -> bool {
        let mut completed = false;
        for (nth, (call, reply_waker)) in self.calls.iter_mut().zip(reply_wakers).enumerate() {
            let Some(reply) = call.reply.as_mut().filter(|_| woken & 1 << nth != 0) else { continue };
            if let Poll::Ready(answers) = Pin::new(reply).poll(&mut Context::from_waker(reply_waker)) {
                call.record_reply(&nodes[call.node], answers);
                completed = true;
            }
        }
        completed
    }
}

impl Shared {
    /// The error for item `at` of a round that did not reach a majority. If a node returned a permanent error, that
    /// error is used. The outcome is unknown, because nodes may have applied the request without answering.
    pub(crate) fn failure<T>(
        &self,
        operation: &'static str,
        action: &str,
        round: &Round<T>,
        at: usize,
    ) -> Error {
        if let Some((node, error)) = permanent_error(round.answers(at)) {
            return error.with_outcome(Outcome::Unknown).with("node", &self.nodes[node].label);
        }
        let mut error = Error::new(
            ErrorKind::Unavailable,
            operation,
            format!("fewer than {} of {} nodes {action}", self.majority(), self.nodes.len()),
        )
        .with_outcome(Outcome::Unknown);
        for call in &round.calls {
            let label = &self.nodes[call.node].label;
            match call.answers.get(at) {
                Some(Err(why)) => {
                    error = error.with("node", format_args!("{label}: {why}")).with_causes_of(why)
                }
                None => error = error.with("node", format_args!("{label}: no answer in time")),
                Some(Ok(_)) => {}
            }
        }
        error
    }
}

/// The first error that is not transient, with its node.
fn permanent_error<'a, T: 'a>(
    mut answers: impl Iterator<Item = (usize, &'a Result<T>)>,
) -> Option<(usize, Error)> {
    answers.find_map(|(node, answer)| match answer {
        Err(error) if !error.is_transient() => Some((node, error.clone())),
        _ => None,
    })
}
