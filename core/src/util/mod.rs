//! Helpers that both the client and engines use. They are defined here because the client must not depend on
//! [`kit`](crate::kit), which re-exports them.

pub mod backoff;
pub mod outage;
pub(crate) mod refusal;
pub mod releases;
pub(crate) mod thread;

use std::pin::Pin;

/// A boxed future that can be sent to another task.
pub type Work<T> = Pin<Box<dyn Future<Output = T> + Send>>;
