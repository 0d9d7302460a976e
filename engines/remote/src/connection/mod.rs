//! HTTP requests to the service.

pub(crate) mod replica;
pub(crate) mod transport;
