pub(crate) mod access;
pub(crate) mod api;
pub(crate) mod checks;
pub(crate) mod client;
pub(crate) mod pool;
pub(crate) mod transport;
pub(crate) mod watch;
