//! Finds the *home* of a lock name: its route, its region, and the engine that holds it (two engines during a move).
//!
//! - `sources`: the engines from which a listing reads.
//! - `table`: resolves the routes of a configuration, and looks a home up by lock name.
//! - `homes`: the homes of one route.
//! - `lanes`: groups the homes by their engines.
//! - `home`: the checks and the move step that must succeed before a home accepts claims.
//! - `index`: finds the first route whose pattern matches a name.

pub(crate) mod home;
mod homes;
mod index;
mod lanes;
pub(crate) mod sources;
pub(crate) mod table;
