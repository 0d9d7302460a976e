pub(crate) mod script;
pub(crate) mod slot_set;
pub(crate) mod slots;
