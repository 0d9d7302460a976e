//! The core's test engine, on the real clock. Each `Request` applies the injected faults itself, so that a job loses its lock
//! only after its start has been recorded.

pub use leasehold_core::testing::Fault;
use leasehold_core::testing::Faults;
use leasehold_core::{Env, Name};

use crate::{Failure, Process, Result};

/// Locks and job records that only the clients of this engine and of its clones see.
#[derive(Clone, Debug)]
pub struct TestEngine(pub(crate) Faults);

impl Default for TestEngine {
    fn default() -> Self {
        Self(Faults::new(Env::system()))
    }
}

impl TestEngine {
    /// Replaces the fault of one lock, or that of the whole engine if there is no name. When this returns, the affected
    /// guards know that they are lost.
    pub async fn set(self, _: &'static Process, name: Option<String>, fault: Option<Fault>) -> Result<()> {
        let name = name.as_deref().map(Name::new).transpose()?;
        if name.is_none() && matches!(fault, Some(Fault::Busy | Fault::Lost)) {
            return Err(Failure::invalid("only a single lock can be made busy or lost; name it"));
        }
        self.0.set(name.as_ref(), fault);
        Ok(())
    }
}
