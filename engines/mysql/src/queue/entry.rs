//! The entries of a batch. An entry holds its own answer, so a route can take any selection of them.

use std::sync::OnceLock;

use leasehold_core::{Error, Result, Standing};

use crate::wire::item::Item;

/// An item, and its answer once a route has applied it.
pub(super) struct Entry<'a> {
    pub(super) item: Item<'a>,
    pub(super) answer: OnceLock<Result<Standing>>,
}

impl<'a> Entry<'a> {
    pub(super) fn new(item: Item<'a>) -> Self {
        Self { item, answer: OnceLock::new() }
    }

    /// Stores the answer, unless the entry already has one. `None` leaves the entry to the next route.
    pub(super) fn settle(&self, answer: Option<Result<Standing>>) {
        if let Some(answer) = answer {
            self.answer.get_or_init(|| answer);
        }
    }

    pub(super) fn is_unanswered(&self) -> bool {
        self.answer.get().is_none()
    }
}

pub(super) fn items<'a>(entries: &[&Entry<'a>]) -> Vec<Item<'a>> {
    entries.iter().map(|entry| entry.item).collect()
}

pub(super) fn unanswered<'e, 'a>(entries: &[&'e Entry<'a>]) -> Vec<&'e Entry<'a>> {
    entries.iter().copied().filter(|entry| entry.is_unanswered()).collect()
}

/// Splits entries, which must be sorted by name, into one group for each lock.
pub(super) fn groups<'s, 'e, 'a>(entries: &'s [&'e Entry<'a>]) -> Vec<&'s [&'e Entry<'a>]> {
    entries.chunk_by(|one, other| one.item.name() == other.item.name()).collect()
}

/// The sorted entries that have their lock to themselves.
pub(super) fn sole<'e, 'a>(entries: &[&'e Entry<'a>]) -> Vec<&'e Entry<'a>> {
    groups(entries).into_iter().filter(|group| group.len() == 1).flatten().copied().collect()
}

/// Gives each entry the answer at its position.
pub(super) fn settle(entries: &[&Entry<'_>], answers: Vec<Option<Result<Standing>>>) {
    entries.iter().zip(answers).for_each(|(entry, answer)| entry.settle(answer));
}

/// Gives the error to each entry that has no answer yet.
pub(super) fn fail(entries: &[&Entry<'_>], error: &Error) {
    for entry in entries {
        entry.answer.get_or_init(|| Err(error.clone()));
    }
}
