//! The pages of the dashboard's tables.

use serde::Serialize;

/// How many rows a page has.
const ROWS: usize = 50;

/// The position of a page in its table.
#[derive(Default, Serialize)]
pub(super) struct Page {
    /// How many rows the earlier pages have.
    skipped: usize,
    shown: usize,
    total: usize,
    /// The values of `skip` that lead to the previous and the next page.
    previous: Option<usize>,
    next: Option<usize>,
}

/// The page that starts after `skip` rows.
pub(super) fn page<T>(rows: &[T], skip: usize) -> (&[T], Page) {
    let (total, skipped) = (rows.len(), skip.min(rows.len()));
    let end = total.min(skipped + ROWS);
    let previous = skipped.checked_sub(1).map(|last| last / ROWS * ROWS);
    (
        &rows[skipped..end],
        Page { skipped, shown: end - skipped, total, previous, next: (end < total).then_some(end) },
    )
}
