pub(crate) mod batch;
pub(crate) mod claims;
pub(crate) mod join;
pub(crate) mod leave;
pub(crate) mod wait;
