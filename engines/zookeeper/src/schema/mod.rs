pub(crate) mod keys;
pub(crate) mod node;
pub(crate) mod record;
