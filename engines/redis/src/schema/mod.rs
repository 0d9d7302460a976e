pub(crate) mod encoding;
pub(crate) mod keys;
pub(crate) mod script;
pub(crate) mod slot_set;
pub(crate) mod slots;
