//! What 2d243c0d added to `leasehold-server`.

use std::sync::Arc;

use leasehold_core::credentials::Credentials;
use leasehold_core::{Engine, Result};

// leasehold_server

functions!(leasehold_server {
    async fn open_with(url: &str, credentials: Credentials) -> Result<Arc<dyn Engine>>;
});
