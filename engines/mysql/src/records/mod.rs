pub(crate) mod jobs;
pub(crate) mod reserved;
pub(crate) mod setting;
