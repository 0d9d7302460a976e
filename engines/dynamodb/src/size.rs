//! Estimates the size of an item as DynamoDB counts it, erring on the large side.

use leasehold_core::{Meta, Name};

use crate::config::Layout;

/// DynamoDB's limit for an item, less a margin for rounding in the estimates below.
const ITEM_BYTES_MAX: usize = 400 * 1024 - 1024;

/// The size of everything in an item except its claims: the attribute names, the key, the revision, the numbers, and the
/// attributes for foreign clients except the owner.
const ITEM_BYTES: usize = 2048;

/// The size of a claim without its owner and payload: the names of its twelve attributes with one byte of overhead for
/// each, its id, a flag, and eight numbers. A released claim has a second flag in place of its margin.
const CLAIM_BYTES: usize = 184;

/// Whether the item of this lock has room for these claims.
pub(crate) fn fits<'a>(layout: Layout, name: &Name, claims: impl IntoIterator<Item = &'a Meta>) -> bool {
    let (mut bytes, mut longest_owner) = (ITEM_BYTES + name.as_str().len(), 0);
    for meta in claims {
        bytes += CLAIM_BYTES + meta.owner.len() + meta.payload.as_deref().map_or(0, str::len);
        longest_owner = longest_owner.max(meta.owner.len());
    }
    // Any claim may become the holder, whose owner is repeated for each of the two foreign clients.
    let repeated = if layout == Layout::Aws { 2 * longest_owner } else { 0 };
    bytes + repeated <= ITEM_BYTES_MAX
}
