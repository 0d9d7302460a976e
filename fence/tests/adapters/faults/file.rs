//! Files whose marks are deleted, or whose advisory lock is never released.

use std::fs;
use std::time::Duration;

use leasehold_fence::file::Fence;

use crate::faults::{assert_fails, holder};

#[test]
fn deleted_marks_do_not_admit_an_earlier_holder() {
    let directory = leasehold_testkit::scratch().unwrap();
    let fence = Fence::beside(directory.path().join("value")).unwrap();
    let old = fence.enter(holder("x", 1)).unwrap();
    fence.enter(holder("x", 2)).unwrap();
    fs::remove_file(directory.path().join(".value.marks")).unwrap();
    assert_fails(old.write(b"late"), "mark is missing");
}

#[test]
fn a_paused_access_makes_others_time_out() {
    let directory = leasehold_testkit::scratch().unwrap();
    let fence = Fence::beside(directory.path().join("value")).unwrap().timeout(Duration::from_millis(20));
    let paused = fs::File::create(directory.path().join(".value.lock")).unwrap();
    paused.lock().unwrap();
    assert_fails(fence.enter(holder("x", 2)), ".value.lock is still locked after 20ms");
    paused.unlock().unwrap();
    fence.timeout(Duration::MAX).enter(holder("x", 2)).unwrap();
}
