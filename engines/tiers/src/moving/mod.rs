//! Moves a route to other engines without breaking exclusion or letting its tokens fall.
//!
//! Clients go through the phases `old`, `both` and `new`. At the *cut-over*, the new engine starts to issue the tokens, with a
//! stored offset that lifts them above those of the old engine.
//!
//! - `steps`: the two steps that write *move records*, in which each engine stores the state of its moves: marking a move as
//!   pending, and the cut-over.
//! - `both`: the engine of the phase `both`, which holds each lock on the old and on the new engine.
//! - `claims`: the state that `both` keeps for each claim.
//! - `view`: derives the stage of a move from the move records.
//! - `offsets`: computes the offset.
//! - `holds`: copies to the new engine the holds that only the old engine has.
//! - `jobs`: copies the job records.
//! - `history`: refuses a configuration that contradicts an earlier move.
//! - `snapshot`: one engine's move record as it was read, and writes that depend on it.
//! - `interpret`: what a move record means for a configured move.
//! - `plan`: the configured move.

pub(crate) mod both;
mod claims;
pub(crate) mod history;
mod holds;
mod interpret;
pub(crate) mod jobs;
pub(crate) mod offsets;
pub(crate) mod plan;
mod snapshot;
mod steps;
#[cfg(test)]
mod tests;
pub(crate) mod view;
