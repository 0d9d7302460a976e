//! Job records and the lock space's setting.
//!
//! [`jobs`] and [`setting`] implement them. Both keep their values in the rows that [`reserved`] reads and writes.

pub(crate) mod jobs;
mod reserved;
pub(crate) mod setting;
