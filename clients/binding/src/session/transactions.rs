//! The reports about a transaction.

use serde::Deserialize;

use super::Session;
use crate::statements::{Verb, scan};
use crate::{Reason, Releases, Result};

#[derive(Deserialize)]
#[serde(tag = "what", rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub(super) enum Report {
    Wrote { hold: u64 },
    MayHaveWritten { hold: u64 },
    UntilEnd { hold: u64 },
    Savepoint { name: String },
    RollBackTo { name: String },
    Ran { sql: String, dialect: String, has_escapes: bool },
    Prepare,
    End { committed: bool },
}

impl Session {
    pub(super) fn report(&self, id: u64, event: Report) -> Result<Releases> {
        let Some(transaction) = self.transactions.get(id) else { return Ok(Releases::default()) };
        let keep = |hold, reason| {
            self.entry(hold)
                .map(|entry| entry.hold.acquisitions().for_each(|each| transaction.keep(&each, reason)))
        };
        match event {
            Report::Wrote { hold } => keep(hold, Reason::Wrote)?,
            Report::MayHaveWritten { hold } => keep(hold, Reason::MayHaveWritten)?,
            Report::UntilEnd { hold } if self.entry(hold)?.hold.is_reentry() => {
                keep(hold, Reason::ReenteredUntilEnd)?
            }
            Report::UntilEnd { hold } => keep(hold, Reason::UntilEnd)?,
            Report::Savepoint { name } => transaction.set_savepoint(&name),
            Report::RollBackTo { name } => return Ok(transaction.roll_back_to(&name)),
            Report::Ran { sql, dialect, has_escapes } => {
                for statement in scan(&sql, &dialect, has_escapes) {
                    match statement.verb {
                        Verb::Savepoint => transaction.set_savepoint(&statement.name),
                        Verb::Release => transaction.release_savepoint(&statement.name),
                        Verb::RollBackTo => drop(transaction.roll_back_to(&statement.name)),
                        _ => {}
                    }
                }
            }
            Report::Prepare => transaction.prepare()?,
            Report::End { committed } => {
                self.transactions.remove(id);
                return Ok(transaction.end(committed));
            }
        }
        Ok(Releases::default())
    }
}
