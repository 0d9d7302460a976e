//! HTTP requests to the service.

pub(crate) mod call;
pub(crate) mod replica;
pub(crate) mod transport;
