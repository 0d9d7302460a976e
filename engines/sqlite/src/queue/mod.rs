pub(crate) mod batch;
pub(crate) mod instance;
mod notify;
pub(crate) mod side_requests;
pub(crate) mod stored;
