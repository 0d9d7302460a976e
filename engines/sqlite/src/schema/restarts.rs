//! The tables `wall_clock` and `gap`, which matter only after a restart. Clients of earlier releases ignore them.

use leasehold_core::Moment;
use leasehold_core::claim::RESERVATION_MARK;
use rusqlite::{OptionalExtension, Result, params};

use super::{Sql, moment, signed, unsigned};

const WALL_CLOCK: &str = "CREATE TABLE IF NOT EXISTS wall_clock (
    one     INTEGER PRIMARY KEY CHECK (one = 1),
    boot    TEXT    NOT NULL,
    at_ns   INTEGER NOT NULL, -- a time on the clock of that boot
    wall_us INTEGER NOT NULL  -- the wall clock at that time
) STRICT";

const GAP: &str = "CREATE TABLE IF NOT EXISTS gap (
    above   INTEGER NOT NULL, -- the token counter before a service opened the file
    wall_us INTEGER NOT NULL, -- the wall clock, to which that service raised the counter
    paused  INTEGER NOT NULL  -- whether a holder has shown a token between the two
) STRICT";

/// The tokens that a service has skipped when it opened the file. The file has issued none of them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gap {
    /// The last token before the gap, or 0 in a new file.
    pub above: u64,
    /// The last token of the gap, which is the wall clock at the time of opening.
    pub wall_micros: u64,
    pub is_paused: bool,
}

impl Sql {
    /// Adds the tables of this module to a file that lacks them.
    pub(crate) fn create_restart_tables(&self, service: bool) -> Result<()> {
        self.db.execute_batch(WALL_CLOCK)?;
        if service { self.db.execute_batch(GAP) } else { Ok(()) }
    }

    /// The stored reading of both clocks, if it belongs to this boot.
    pub(crate) fn wall_clock(&self, boot: &str) -> Result<Option<(Moment, u64)>> {
        let select = "SELECT at_ns, wall_us FROM wall_clock WHERE boot = ?1";
        let row = self.db.query_row(select, [boot], |row| Ok((unsigned(row, 0)?, unsigned(row, 1)?)));
        Ok(row.optional()?.map(|(at, wall)| (Moment::from_nanos(at), wall)))
    }

    /// Stores a reading of both clocks, unless the wall clock is behind the stored one. Such a clock may be wrong, and its
    /// correction would look like time that has passed.
    pub(crate) fn set_wall_clock(&self, boot: &str, at: Moment, wall_micros: u64) -> Result<()> {
        self.db
            .prepare_cached(
                "INSERT INTO wall_clock VALUES (1, ?1, ?2, ?3) \
                 ON CONFLICT DO UPDATE SET boot = ?1, at_ns = ?2, wall_us = ?3 WHERE wall_us <= ?3",
            )?
            .execute(params![boot, moment(at), signed(wall_micros)])
            .map(drop)
    }

    /// Makes [`rebase`](Self::rebase) measure the reservations and minimum holds at `until` or later, if they were written by
    /// `written`. With `only_released`, it skips the minimum holds that can still be renewed.
    pub(crate) fn age_holds(&self, written: Moment, until: Moment, only_released: bool) -> Result<()> {
        self.db
            .execute(
                "UPDATE claim SET written_ns = max(written_ns, ?2) WHERE written_ns <= ?1 AND token NOT NULL \
                 AND (instr(payload, ?3) = 1 OR deadline_ns <= keep_ns AND (revoked OR NOT ?4))",
                params![moment(written), moment(until), RESERVATION_MARK, only_released],
            )
            .map(drop)
    }

    pub(crate) fn gaps(&self) -> Result<Vec<Gap>> {
        let mut select = self.db.prepare_cached("SELECT above, wall_us, paused FROM gap")?;
        select
            .query_map([], |row| {
                Ok(Gap { above: unsigned(row, 0)?, wall_micros: unsigned(row, 1)?, is_paused: row.get(2)? })
            })?
            .collect()
    }

    pub(crate) fn set_gaps(&self, gaps: &[Gap]) -> Result<()> {
        self.run("DELETE FROM gap")?;
        gaps.iter().try_for_each(|gap| {
            let row = params![signed(gap.above), signed(gap.wall_micros), gap.is_paused];
            self.db.execute("INSERT INTO gap VALUES (?1, ?2, ?3)", row).map(drop)
        })
    }
}
