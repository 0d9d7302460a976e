//! The parts of requests and responses that the API and the dashboard share.

pub(crate) mod extract;
pub(crate) mod paging;
pub(crate) mod render;
pub(crate) mod reply;
pub(crate) mod view;
