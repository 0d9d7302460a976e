//! Splits a batch by destination, and puts the answers back in order.

use std::ptr;

use futures_util::future::join_all;
use leasehold_core::engine::Answers;
use leasehold_core::{Batch, Engine, Error, ErrorKind, Outcome, Reply, Result, Standing};

/// A function that calls `join`, `try_claim` or `refresh` on an engine.
pub(crate) type Method<I> = fn(&dyn Engine, &[I]) -> Reply<Standing>;

/// The same error for each of `count` items.
pub(crate) fn fail_all<T>(count: usize, error: &Error) -> Answers<T> {
    (0..count).map(|_| Err(error.clone())).collect::<Batch<_>>().into()
}

/// Awaits the reply to a batch of one item, and returns that item's result.
pub(crate) async fn only<T>(reply: impl Future<Output = Batch<Result<T>>>) -> Result<T> {
    reply.await.pop().unwrap_or_else(|| Err(no_answer()))
}

fn no_answer() -> Error {
    Error::new(ErrorKind::Unexpected, "route", "the engine returned fewer answers than it was asked for")
        .with_outcome(Outcome::Unknown)
}

/// Groups the items by destination, sends each group as one batch, and returns the results in the items' original order. If
/// `destination` fails for an item, only that item gets the error.
pub(crate) fn split<I: Clone, D: PartialEq, T: Send + 'static>(
    items: &[I],
    destination: impl Fn(&I) -> Result<D>,
    send: impl Fn(D, &[I]) -> Reply<T>,
) -> Reply<T> {
    if let [item] = items {
        return match destination(item) {
            Ok(destination) => send(destination, items),
            Err(error) => Reply::ready(Batch::from_buf([Err(error)])),
        };
    }
    let mut answers: Vec<Option<Result<T>>> = Vec::with_capacity(items.len());
    let mut groups: Vec<(D, Vec<usize>)> = Vec::new();
    for (at, item) in items.iter().enumerate() {
        let placed = destination(item).map(|to| match groups.iter_mut().find(|(known, _)| *known == to) {
            Some((_, positions)) => positions.push(at),
            None => groups.push((to, vec![at])),
        });
        answers.push(placed.err().map(Err));
    }
    let (mut replies, positions): (Vec<_>, Vec<_>) = groups
        .into_iter()
        .map(|(to, positions)| {
            (send(to, &positions.iter().map(|&at| items[at].clone()).collect::<Vec<_>>()), positions)
        })
        .unzip();
    Reply::new(async move {
        for (batch, positions) in join_all(&mut replies).await.into_iter().zip(positions) {
            batch.into_iter().zip(positions).for_each(|(answer, at)| answers[at] = Some(answer));
        }
        let results = answers.into_iter().map(|answer| answer.unwrap_or_else(|| Err(no_answer()))).collect();
        Answers { results, resent: replies.iter().any(Reply::was_resent) }
    })
}

/// A reference that compares by address.
pub(crate) struct ByAddress<'a, T: ?Sized>(pub(crate) &'a T);

impl<T: ?Sized> PartialEq for ByAddress<'_, T> {
    fn eq(&self, other: &Self) -> bool {
        ptr::addr_eq(self.0, other.0)
    }
}
