mod acquire;
mod attempt;
pub(crate) mod cleanup;
mod join;
mod leave;
mod notify;
mod refresh;
mod renew;
mod try_claim;
