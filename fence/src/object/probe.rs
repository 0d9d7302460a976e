//! Checks that a store enforces the conditions of a put. Some S3-compatible stores accept the headers and ignore them.

use std::sync::{Arc, Mutex, Weak};

use leasehold_core::sync::Unpoisoned;
use object_store::path::Path;
use object_store::{ObjectStore, PutMode, Result, UpdateVersion};

use super::{Object, failed, is_conflict};

/// The stores that have passed the check. They are compared by address, and the `Weak` keeps a dropped store's address from being
/// reused.
static VERIFIED: Mutex<Vec<Weak<dyn ObjectStore>>> = Mutex::new(Vec::new());

/// Sends two puts that must be rejected, unless this store has already passed. They repeat `object`, which was just stored
/// at `path`, so they need no other permission and do not change its content if the store accepts them.
pub(super) async fn verify(store: &Arc<dyn ObjectStore>, path: &Path, object: &Object) -> Result<()> {
    let verified = || VERIFIED.lock().unpoisoned();
    let this = Arc::downgrade(store);
    if verified().iter().any(|other| other.ptr_eq(&this)) {
        return Ok(());
    }
    // Google Cloud Storage compares the version, which must be a number. The other stores compare the ETag.
    let never = UpdateVersion { e_tag: Some(format!("\"{:032}\"", 0)), version: Some(i64::MAX.to_string()) };
    for (mode, header) in [(PutMode::Update(never), "If-Match"), (PutMode::Create, "If-None-Match")] {
        match object.send(&**store, path, &object.marks, object.content.as_ref(), mode).await {
            Err(error) if is_conflict(&error) => {}
            Err(error) => return Err(error),
            Ok(_) => {
                return Err(failed(format!(
                    "{store} ignores the condition of a put ({header}), so it cannot refuse a stale holder; \
                     use a store that supports conditional writes"
                )));
            }
        }
    }
    let mut verified = verified();
    verified.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&this));
    verified.push(this);
    Ok(())
}
