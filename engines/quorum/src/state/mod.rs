pub(crate) mod claims;
pub(crate) mod leftovers;
pub(crate) mod node;
pub(crate) mod shared;
