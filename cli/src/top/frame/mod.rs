//! Lays out one frame as lines of text. It does no I/O.

mod names;

use std::cmp::Reverse;
use std::time::Duration;

use comfy_table::{CellAlignment, ColumnConstraint, ContentArrangement, Row, Table, presets};
use leasehold::{ClaimView, Moment};

use super::monitor::{Poll, State};
use crate::output::{one_line, printable, span};
use crate::view::{UNLISTED_WAITERS, View, nothing_found, owner_of, span_if_known};
use names::{shorten, width_of};

/// A poll that takes longer than this is shown as overdue.
const OVERDUE: Duration = Duration::from_secs(3);
/// The most lines of one message.
const MESSAGE_LINES_MAX: usize = 3;
/// Long names shorten the other columns of text to this width, before they are shortened themselves.
const TEXT_WIDTH_MIN: usize = 14;
/// In a narrower terminal, the column NEXT is left out if the names need its room.
const NEXT_WIDTH_MIN: u16 = 100;

/// A column of the table.
struct Column {
    title: &'static str,
    /// Numbers are aligned right and never shortened.
    is_number: bool,
    /// The narrowest terminal that shows it.
    width_min: u16,
    cell: fn(&View) -> String,
}

// The titles of the columns that the layout treats specially.
const NAME: &str = "NAME";
const TIER: &str = "TIER";
const NEXT: &str = "NEXT";

const COLUMNS: [Column; 8] = [
    Column { title: NAME, is_number: false, width_min: 0, cell: |view| view.name.to_string() },
    Column {
        title: TIER,
        is_number: false,
        width_min: 70,
        cell: |view| view.tier.as_deref().unwrap_or("").into(),
    },
    Column { title: "WAITING", is_number: true, width_min: 0, cell: View::waiters },
    Column {
        title: "LONGEST WAIT",
        is_number: true,
        width_min: 40,
        cell: |view| span_if_known(oldest(&view.waiting)),
    },
    Column { title: "HELD BY", is_number: false, width_min: 50, cell: View::held_by },
    Column {
        title: "REQUESTED",
        is_number: true,
        width_min: 70,
        cell: |view| span_if_known(oldest(&view.holders)),
    },
    Column { title: "MODE", is_number: false, width_min: 110, cell: View::mode },
    Column { title: NEXT, is_number: false, width_min: 80, cell: |view| owners(&view.waiting) },
];

/// Everything that a frame shows.
#[derive(Debug)]
pub(super) struct Frame<'a> {
    pub(super) prefix: &'a str,
    pub(super) every: Duration,
    pub(super) state: &'a State,
    pub(super) now: Moment,
}

impl Frame<'_> {
    /// At most `height` lines, without control characters.
    pub(super) fn lines(&self, width: u16, height: u16) -> Vec<String> {
        let height = usize::from(height);
        let listings = || self.state.polls.iter().filter_map(|poll| poll.result.as_ref()?.as_ref().ok());
        let mut views: Vec<&View> = listings().flatten().collect();
        views.sort_by_cached_key(|&view| {
            (Reverse((view.waiting.len(), oldest(&view.waiting), oldest(&view.holders))), &view.name)
        });
        let mut messages = vec![self.summary(listings().next().map(|_| &views[..]))];
        messages.extend(self.state.polls.iter().filter_map(|poll| self.problem(poll)));
        if views.is_empty() && listings().count() == self.state.polls.len() {
            messages.push(nothing_found(self.prefix, &self.state.engine, self.state.own_queues));
        } else if self.state.own_queues {
            messages.push("this engine does not show waiters".into());
        } else if views.iter().any(|view| view.may_have_more_waiters()) {
            messages.push(UNLISTED_WAITERS.into());
        }
        let mut lines: Vec<_> = messages.iter().flat_map(|message| wrap(message, width)).collect();
        if !views.is_empty() {
            // A blank line and the header precede the rows.
            let room = height.saturating_sub(lines.len() + 2);
            let shown = if views.len() > room { room.saturating_sub(1) } else { views.len() };
            lines.push(String::new());
            lines.extend(table(&views[..shown], width));
            lines.extend((shown < views.len()).then(|| format!("and {} more", views.len() - shown)));
        }
        lines.truncate(height);
        lines
    }

    /// The first line. Without any listing there are no totals, because zeros would be wrong.
    fn summary(&self, views: Option<&[&View]>) -> String {
        let totals = views.map(|views| {
            let contended = views.iter().filter(|view| !view.waiting.is_empty()).count();
            let waiting: usize = views.iter().map(|view| view.waiting.len()).sum();
            let more = if views.iter().any(|view| view.may_have_more_waiters()) { "+" } else { "" };
            let locks = views.iter().filter(|view| !view.is_pool()).count();
            format!("locks: {locks}, contended: {contended}, waiting: {waiting}{more}")
        });
        let prefix = (!self.prefix.is_empty()).then(|| format!("prefix `{}`", self.prefix));
        let parts = [totals, prefix, Some(format!("every {}", span(self.every))), Some("q quits".into())];
        parts.into_iter().flatten().collect::<Vec<_>>().join(" | ")
    }

    /// Why this tier's locks are missing or out of date.
    fn problem(&self, poll: &Poll) -> Option<String> {
        let subject =
            poll.tier.as_ref().map_or_else(|| "the engine".into(), |tier| format!("the tier `{tier}`"));
        let late = self.now.since(poll.next);
        match &poll.result {
            Some(Err(failure)) => Some(one_line(&crate::view::not_listed(&subject, failure))),
            None => Some(format!("waiting for {subject}")),
            Some(Ok(_)) if late > OVERDUE => {
                Some(format!("{subject} has not replied for {}; its locks may have changed", span(late)))
            }
            Some(Ok(_)) => None,
        }
    }
}

fn oldest(claims: &[ClaimView]) -> Duration {
    claims.iter().map(|claim| claim.age).max().unwrap_or_default()
}

/// The first claim's owner, and the number of other claims.
fn owners(claims: &[ClaimView]) -> String {
    match claims {
        [] => String::new(),
        [only] => owner_of(only),
        [first, others @ ..] => format!("{} +{}", owner_of(first), others.len()),
    }
}

/// A table without borders that fits its cells into `width`, measured in terminal columns.
fn layout(width: u16) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Dynamic);
    table.set_width(width).set_truncation_indicator("~");
    table
}

fn row(cells: impl Iterator<Item = String>, lines_max: usize) -> Row {
    let mut row = Row::from(cells.map(|cell| printable(&cell).into_owned()));
    row.max_height(lines_max);
    row
}

fn trimmed(table: &Table) -> Vec<String> {
    table.lines().map(|line| line.trim_end().to_owned()).collect()
}

fn wrap(message: &str, width: u16) -> Vec<String> {
    let mut table = layout(width);
    table.add_row(row([message.to_owned()].into_iter(), MESSAGE_LINES_MAX));
    table.column_iter_mut().for_each(|column| _ = column.set_padding((0, 0)));
    trimmed(&table)
}

fn table(views: &[&View], width: u16) -> Vec<String> {
    let has_tiers = views.iter().any(|view| view.tier.is_some());
    let is_shown = |column: &&Column| width >= column.width_min && (has_tiers || column.title != TIER);
    let mut columns: Vec<&Column> = COLUMNS.iter().filter(is_shown).collect();
    let cells = |column: &Column| -> Vec<String> {
        views.iter().map(|view| printable(&(column.cell)(view)).into_owned()).collect()
    };
    let needs = |column: &&Column| {
        let needed = width_of(cells(column)).max(column.title.len());
        2 + if column.is_number { needed } else { needed.min(TEXT_WIDTH_MIN) }
    };
    let room = |columns: &[&Column]| {
        usize::from(width).saturating_sub(2 + columns[1..].iter().map(needs).sum::<usize>())
    };
    let names = cells(columns[0]);
    if width < NEXT_WIDTH_MIN && width_of(&names) > room(&columns) {
        columns.retain(|column| column.title != NEXT);
    }
    let name_width = room(&columns).max(usize::from(width) / 4);
    let mut table = layout(width);
    // No cell has this delimiter, so a long cell is cut at the column's end and not at a space.
    table.set_delimiter('\0').set_header(row(columns.iter().map(|column| column.title.to_owned()), 1));
    for (view, name) in views.iter().zip(&names) {
        let others = columns[1..].iter().map(|column| (column.cell)(view));
        table.add_row(row([shorten(name, &names, name_width)].into_iter().chain(others), 1));
    }
    for (format, column) in table.column_iter_mut().zip(columns) {
        format.set_padding((0, 2));
        if column.is_number {
            format.set_constraint(ColumnConstraint::ContentWidth).set_cell_alignment(CellAlignment::Right);
        } else if column.title == NAME {
            format.set_constraint(ColumnConstraint::ContentWidth);
        }
    }
    trimmed(&table)
}

#[cfg(test)]
mod tests;
