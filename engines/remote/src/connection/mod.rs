//! HTTP requests to the service.
//!
//! - [`replica`]: chooses an address for a request, fails over to the others, and decodes the response.
//! - [`transport`]: sends one request to one address.
//! - [`call`]: a request as plain data.

pub(crate) mod call;
pub(crate) mod replica;
pub(crate) mod transport;
