//! Access to one configured engine, which this crate calls a *tier*.
//!
//! - `tier`: connects on first use. It caches the engine's *move record*, which lists the routes that have moved to or from the
//!   engine, and adds that record's offsets to tokens.
//! - `identity`: finds out whether two tiers are the same engine.
//! - `jobs`: reads and writes the engine's job records.

mod identity;
mod jobs;
pub(crate) mod tier;
