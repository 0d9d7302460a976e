pub(crate) mod hash;
pub(crate) mod jobs;
