//! The lock space's setting, in a [reserved row](crate::records::reserved).

use leasehold_core::Result;
use leasehold_core::engine::Swap;

use crate::queue::state::Inner;
use crate::records::reserved::{self, Access, Reserved};

/// The setting's row. Its key cannot collide with a lock, because lock names contain no control characters.
const ROW: Reserved<'_> = Reserved { key: b"\x01setting", label: "leasehold setting: do not delete" };

/// Applies `change` and returns the value, in one transaction on the primary.
pub(crate) async fn swap(inner: &Inner, change: Option<&Swap>) -> Result<Option<String>> {
    let (access, statements) = match change {
        None => (Access::Read, ROW.select()),
        Some(Swap { expected, new }) => {
            let write = match expected {
                None => ROW.insert(new),
                Some(expected) => ROW.replace(expected, Some(new)),
            };
            (Access::Write(ROW.key), format!("{write}; {}", ROW.select()))
        }
    };
    Ok(reserved::request(inner, "setting", access, &statements).await?.pop())
}
