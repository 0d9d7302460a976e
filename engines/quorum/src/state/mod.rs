pub(crate) mod claims;
pub(crate) mod node;
pub(crate) mod shared;
