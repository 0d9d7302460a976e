mod batch;
mod enter;
mod exit;
pub(crate) mod lock_cache;
mod login;
pub(crate) mod path_budget;
mod read;
pub(crate) mod session;
mod wait;
