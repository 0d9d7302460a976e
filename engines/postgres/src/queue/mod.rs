pub(crate) mod batch;
mod notify;
mod sweep;
pub(crate) mod waiters;
pub(crate) mod watcher;
