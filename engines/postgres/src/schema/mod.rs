pub(crate) mod install;
pub(crate) mod locks_table;
pub(crate) mod loss;
pub(crate) mod sql;
pub(crate) mod tokens;
