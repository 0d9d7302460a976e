pub(crate) mod checks;
pub(crate) mod client;
pub(crate) mod http2;
pub(crate) mod member;
pub(crate) mod transport;
pub(crate) mod version;
pub(crate) mod watch;
