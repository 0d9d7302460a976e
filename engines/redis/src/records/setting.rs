//! The setting of a lock space: one value for each prefix.

use leasehold_core::Result;
use leasehold_core::engine::Swap;

use crate::records::hash::SETTINGS;
use crate::state::Inner;

impl Inner {
    /// Reads the setting, or changes it if it has the expected value. Returns the value that it has afterwards.
    pub(crate) async fn setting(&self, change: Option<Swap>) -> Result<Option<String>> {
        let prefix = &self.config().prefix;
        let Some(Swap { expected, new }) = change else {
            return self.field("read a setting", SETTINGS, prefix, None).await;
        };
        let change = [expected.as_deref(), Some(&new)];
        let previous = self.field("store a setting", SETTINGS, prefix, Some(change)).await?;
        Ok(if previous == expected { Some(new) } else { previous })
    }
}
