//! Finds the *home* of a lock name: its route, its region, and the engine that holds it (two engines during a move).
//!
//! - `table`: builds every home of a configuration, and looks one up by lock name.
//! - `home`: the checks and the move step that must succeed before a home accepts claims.
//! - `index`: finds the first route whose pattern matches a name.

pub(crate) mod home;
mod index;
pub(crate) mod table;
