pub(crate) mod acquire;
pub(crate) mod attempt;
pub(crate) mod cleanup;
pub(crate) mod join;
pub(crate) mod leave;
pub(crate) mod notify;
pub(crate) mod renew;
pub(crate) mod try_claim;
