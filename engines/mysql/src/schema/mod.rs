pub(crate) mod check;
pub(crate) mod install;
pub(crate) mod loss;
