//! The lock space's setting, in a [reserved] row.

use leasehold_core::Result;
use leasehold_core::engine::Swap;

use crate::queue::Inner;
use crate::records::reserved;

const KEY: &str = "setting";

/// Applies the compare-and-swap `change`, if there is one, and returns the setting's current value.
pub(crate) async fn swap(inner: &Inner, change: Option<&Swap>) -> Result<Option<String>> {
    let rows = reserved::query(inner, "setting", |checked| {
        let write =
            change.map(|Swap { expected, new }| reserved::swap(checked, KEY, expected.as_deref(), Some(new)));
        format!("{}; {}", write.unwrap_or_default(), reserved::read(checked, KEY))
    });
    Ok(reserved::value(&rows.await?))
}
