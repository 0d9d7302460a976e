//! The state that all requests and the cleanup task share. Nothing here sends a request.
//!
//! - `shared`: the struct that holds all of it, and the token proposals.
//! - `claims`: the registry of this process's claims.
//! - `leftovers`: the work that waits for the cleanup task.
//! - `node`: one member of the quorum.

pub(crate) mod claims;
pub(crate) mod leftovers;
pub(crate) mod node;
pub(crate) mod shared;
