pub(crate) mod boot;
mod clock;
pub(crate) mod context;
pub(crate) mod maintenance;
pub(crate) mod paths;
pub(crate) mod peers;
pub(crate) mod service;
pub(crate) mod store;
