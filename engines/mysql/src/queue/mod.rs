pub(crate) mod answer;
pub(crate) mod batch;
pub(crate) mod notify;
pub(crate) mod sweep;
pub(crate) mod transaction;
pub(crate) mod waiters;
