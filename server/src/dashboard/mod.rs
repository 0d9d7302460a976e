//! The dashboard at `/`.

use std::sync::Arc;

use axum::Router;

use crate::service::Service;

/// Contention over the last minutes.
#[derive(Default)]
pub(crate) struct History;

pub(crate) fn routes() -> Router<Arc<Service>> {
    Router::new()
}

impl Service {
    /// Samples contention, for as long as the service runs.
    pub(crate) async fn sample_contention(&self) {
        let _ = &self.history;
        std::future::pending().await
    }
}
