//! Service mode: the pause after the file was lost or set back. While it lasts, no lock is granted, because holders of the
//! lost locks may still be working.
//!
//! The evidence is a token in one of the file's [gaps](Gap). Only another file, or a later state of this one, can have issued
//! it. A restart on the same file and an eviction leave no such token.

use std::time::Duration;

use leasehold_core::client::TTL_DEFAULT;
use leasehold_core::engine::ClaimView;
use leasehold_core::ledger::{Entry, Queue};
use leasehold_core::{ClaimId, Meta, Moment, Token};
use rusqlite::Result;

use crate::connection::context::Context;
use crate::schema::{Gap, Sql};

/// How long after the opening of the file the pause ends. By then, a holder with the default TTL has stopped.
const PAUSE: Duration = TTL_DEFAULT;
/// The id under which the pause holds every lock. It marks a [foreign](ClaimView::is_foreign) holder.
pub(crate) const ID: ClaimId = ClaimId(0);
const OWNER: &str = "leasehold pause (the service lost locks in a restart)";

/// The gaps of a file. Only a service's file has any.
#[derive(Debug, Default)]
pub(crate) struct Gaps(Vec<Gap>);

impl Gaps {
    pub(crate) fn read(sql: &Sql, context: &Context) -> Result<Self> {
        if context.service { sql.gaps().map(Self) } else { Ok(Self::default()) }
    }

    /// Records that a service raises the token counter from `above` to the wall clock, and forgets the gaps that can cause
    /// no pause any more.
    pub(crate) fn add(sql: &Sql, context: &Context, above: u64, wall_micros: u64) -> Result<()> {
        let mut gaps = sql.gaps()?;
        gaps.retain(|gap| time_left(gap, context).is_some());
        gaps.extend((above < wall_micros).then_some(Gap { above, wall_micros, is_paused: false }));
        sql.set_gaps(&gaps)
    }

    /// Starts the pause if a missing claim's token lies in a gap.
    pub(crate) fn report(&mut self, sql: &Sql, token: Token) -> Result<()> {
        let has_token = |gap: &&mut Gap| gap.above < token.get() && token.get() <= gap.wall_micros;
        let Some(gap) = self.0.iter_mut().filter(|gap| !gap.is_paused).find(has_token) else { return Ok(()) };
        gap.is_paused = true;
        sql.set_gaps(&self.0)
    }

    /// The rest of the pause, if there is one.
    pub(crate) fn pause(&self, context: &Context) -> Option<Duration> {
        self.0.iter().filter(|gap| gap.is_paused).filter_map(|gap| time_left(gap, context)).max()
    }
}

/// A wall clock that is behind the gap ends its pause, so that no pause outlasts [`PAUSE`].
fn time_left(gap: &Gap, context: &Context) -> Option<Duration> {
    let elapsed = Duration::from_micros(context.token_floor().checked_sub(gap.wall_micros)?);
    PAUSE.checked_sub(elapsed).filter(|left| !left.is_zero())
}

/// Puts the pause at the front of a queue, where it takes the whole capacity. The holders keep their tokens, and nothing else
/// is granted. `capacity` applies if the queue has no live claim.
pub(crate) fn block(queue: &mut Queue, capacity: u32, now: Moment, left: Duration) {
    let capacity =
        queue.entries().find(|entry| entry.deadline > now).map_or(capacity, |entry| entry.capacity);
    let pause = Entry {
        id: ID,
        capacity,
        weight: capacity,
        at_least: Duration::ZERO,
        meta: Meta::default(),
        joined: now,
        deadline: now + left,
        keep_until: Moment::BOOT,
        // Any token marks it as held.
        token: Token::new(1),
        revoked: false,
    };
    *queue = Queue::from_entries([pause].into_iter().chain(queue.entries().cloned()));
}

/// Undoes [`block`] without granting anything, because the pause is not stored in a queue.
pub(crate) fn unblock(queue: &mut Queue) {
    *queue = Queue::from_entries(queue.entries().filter(|entry| entry.id != ID).cloned());
}

/// The pause as the holder of a lock.
pub(crate) fn view(capacity: u32, left: Duration) -> ClaimView {
    ClaimView {
        id: ID,
        weight: capacity,
        token: None,
        age: Duration::ZERO,
        ttl_left: left,
        revoked: false,
        minimum_hold: false,
        is_overdue: false,
        meta: Meta { owner: OWNER.into(), payload: None },
    }
}
