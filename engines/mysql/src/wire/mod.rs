pub(crate) mod fast_path;
pub(crate) mod item;
pub(crate) mod procedures;
pub(crate) mod session_setup;
