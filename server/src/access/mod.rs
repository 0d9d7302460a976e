//! Authentication.

mod principal;

use std::sync::Arc;

use axum::http::request::Parts;
use leasehold::Result;
use leasehold::remote::wire::Problem;
pub(crate) use principal::Principal;
pub use principal::Right;

use crate::config::Config;

pub(crate) struct Access {
    anonymous: Arc<Principal>,
}

impl Access {
    pub(crate) fn new(_config: &Config) -> Result<Self> {
        Ok(Self { anonymous: Arc::new(Principal::anonymous()) })
    }

    pub(crate) fn authenticate(&self, _request: &Parts) -> Result<Arc<Principal>, Problem> {
        Ok(Arc::clone(&self.anonymous))
    }
}
