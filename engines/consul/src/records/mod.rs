//! Values that are not locks, and so are stored in keys without a session.
//!
//! - `setting` stores the value of `Engine::setting`, and has the compare-and-set that both files use.
//! - `jobs` stores job records.

pub(crate) mod jobs;
pub(crate) mod setting;
