//! Identifies the boot-time clock that this process reads. Within one boot, a Linux time namespace can add an offset to
//! that clock.

const CLOCK_OFFSETS: &str = "/proc/self/timens_offsets";

/// The error message for a client whose boot-time clock has a different offset from that of a running client.
pub(crate) const OTHER_OFFSET: &str = "a running process in another time namespace uses the database, so their clocks \
                                       differ; run both in one time namespace, or use `leasehold serve` or a server engine";

/// Identifies this process's boot-time clock: `boot`, followed by `/` and its time namespace's offset if it has one.
pub(crate) fn clock_id(boot: &str) -> String {
    // A kernel without time namespaces has no such file.
    with_offset(boot.into(), &std::fs::read_to_string(CLOCK_OFFSETS).unwrap_or_default())
}

fn with_offset(id: String, offsets: &str) -> String {
    let boottime = offsets.lines().find_map(|line| line.strip_prefix("boottime")).unwrap_or_default();
    match boottime.split_whitespace().collect::<Vec<_>>()[..] {
        [seconds, nanos] if (seconds, nanos) != ("0", "0") => format!("{id}/{seconds}/{nanos}"),
        _ => id,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_time_namespace_offset_changes_the_clock_id() {
        let id = |offsets| super::with_offset("id".into(), offsets);
        assert_eq!(id(""), "id");
        assert_eq!(id("monotonic           9         0\nboottime            0         0\n"), "id");
        assert_eq!(id("monotonic           0         0\nboottime          -70         5\n"), "id/-70/5");
    }
}
