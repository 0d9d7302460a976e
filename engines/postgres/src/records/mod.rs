pub(crate) mod jobs;
mod reserved;
pub(crate) mod setting;
