//! Data that outlives locks: job records (`jobs`) and the setting of a lock space (`setting`). Both are fields of
//! hashes, which `hash` reads and swaps.

mod hash;
mod jobs;
mod setting;
