//! The steps of a comparison, and the ways to shorten a sequence of them.

use std::fmt;
use std::time::Duration;

use leasehold_core::Standing;

use super::operation::{Item, Operation};

/// One batch, sent by one caller.
#[derive(Clone)]
pub(super) struct Request {
    /// The index of the engine that gets it. The engines stand for processes.
    pub(super) engine: usize,
    pub(super) operation: Operation,
    pub(super) items: Vec<Item>,
    /// The engine's answer to each item, once the request has been sent.
    pub(super) answers: Vec<Standing>,
}

/// A step names locks and claims by number, so it can be replayed under other names and ids.
#[derive(Clone)]
pub(super) enum Step {
    /// These requests are sent concurrently.
    Send(Vec<Request>),
    /// The clock moves forward.
    Advance(Duration),
    /// The engine with this index lists the queues.
    Inspect(usize),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Advance(span) => write!(f, "{span:?} pass"),
            Self::Inspect(engine) => write!(f, "engine {engine}: Inspect"),
            Self::Send(requests) => {
                let mut lines = Vec::new();
                for (caller, Request { engine, operation, items, answers }) in requests.iter().enumerate() {
                    lines.extend(items.iter().zip(answers).map(|(item, answer)| {
                        format!(
                            "engine {engine}, caller {caller}: {} -> {answer:?}",
                            operation.describe(item)
                        )
                    }));
                }
                f.write_str(&lines.join("\n     "))
            }
        }
    }
}

/// The number of parts of a sequence. A part is an item of a request, or a step without requests.
pub(super) fn parts(steps: &[Step]) -> usize {
    let of_step = |step: &Step| match step {
        Step::Send(requests) => requests.iter().map(|request| request.items.len()).sum(),
        Step::Advance(_) | Step::Inspect(_) => 1,
    };
    steps.iter().map(of_step).sum()
}

/// The sequence without `count` parts, from the part with index `first` on.
pub(super) fn without(steps: &[Step], first: usize, count: usize) -> Vec<Step> {
    let mut index = 0;
    let mut stays = || {
        index += 1;
        !(first..first + count).contains(&(index - 1))
    };
    let mut shorter = steps.to_vec();
    shorter.retain_mut(|step| match step {
        Step::Send(requests) => {
            retain_items(requests, |_, _| stays());
            !requests.is_empty()
        }
        Step::Advance(_) | Step::Inspect(_) => stays(),
    });
    shorter
}

/// Removes the items that `stays` rejects, and the requests that this leaves empty.
pub(super) fn retain_items(requests: &mut Vec<Request>, mut stays: impl FnMut(Operation, &Item) -> bool) {
    requests.retain_mut(|Request { operation, items, .. }| {
        items.retain(|item| stays(*operation, item));
        !items.is_empty()
    });
}
