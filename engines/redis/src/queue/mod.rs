pub(crate) mod batch;
pub(crate) mod fast_path;
pub(crate) mod notify;
pub(crate) mod renew;
