//! Stores the data that is not locks: [`jobs`] has the job records, and [`setting`] the lock space's setting. Both read and
//! write their rows through [`reserved`].

pub(crate) mod jobs;
mod reserved;
pub(crate) mod setting;
