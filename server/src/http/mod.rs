//! The extractors and responses that the handlers of the API and the dashboard share.
//!
//! - [`extract`]: the caller, the query and the body of a request.
//! - [`paging`]: pages through a listing.
//! - [`view`]: the JSON form of a claim, and checks of fencing tokens.
//! - [`render`]: streams locks as JSON.
//! - [`reply`]: error responses.

pub(crate) mod extract;
pub(crate) mod paging;
pub(crate) mod render;
pub(crate) mod reply;
pub(crate) mod view;
