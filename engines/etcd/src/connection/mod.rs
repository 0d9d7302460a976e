//! Sends requests to etcd.
//!
//! - `http2` is the HTTP/2 transport under gRPC.
//! - `transport` opens one TCP or TLS connection to a member.
//! - `watch` multiplexes watches over one gRPC stream.
//! - `member` logs in to one member, and sends requests to it.
//! - `client` is the connection that all requests share. It applies timeouts, and fails over between members.
//! - `checks` and `version` turn what the cluster reports into findings, for connecting and for `doctor`.

pub(crate) mod checks;
pub(crate) mod client;
pub(crate) mod http2;
pub(crate) mod member;
pub(crate) mod transport;
pub(crate) mod version;
pub(crate) mod watch;
