//! Faults of the setting.

use leasehold::Result;
use leasehold_core::engine::Swap;

use super::{Fault, Inner};

/// Every change is applied, whatever value it expected.
#[derive(Debug, Default)]
pub(crate) struct LastWriteWins;

impl Fault for LastWriteWins {
    async fn setting(&self, to: &Inner, change: Option<Swap>) -> Result<Option<String>> {
        let expected = to.0.setting(None).await?;
        to.0.setting(change.map(|change| Swap { expected, ..change })).await
    }
}

/// Only the start of a long value is stored.
#[derive(Debug, Default)]
pub(crate) struct Truncates;

impl Fault for Truncates {
    async fn setting(&self, to: &Inner, change: Option<Swap>) -> Result<Option<String>> {
        let truncate = |change: Swap| Swap { new: change.new.chars().take(4096).collect(), ..change };
        to.0.setting(change.map(truncate)).await
    }
}
