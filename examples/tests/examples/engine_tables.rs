//! Generates the tables of docs/choosing-an-engine.md from each engine's `info()`, and compares them with the page.

use std::time::Duration;

use leasehold::{EngineInfo, TokensRise, Wakeups};
use leasehold_core::engine::word;

use crate::page;

const PAGE: &str = "docs/choosing-an-engine.md";

#[test]
fn the_table_of_guarantees_is_current() {
    let header = ["Serves", "Durability", "Deadline", "After data loss, tokens keep rising"];
    assert_table("guarantees", header, |info, _| {
        // Before it connects, an engine on Redis assumes a server that flushes every write. A stock server does not.
        let at_best = if matches!(info.engine, "redis" | "redlock") { "volatile; at best " } else { "" };
        let tokens_rise = match info.tokens_rise {
            TokensRise::WithData => "no",
            TokensRise::ClockAhead => "by the clock",
            TokensRise::MinorityLost => "if a majority keeps its data",
            TokensRise::Consensus => "by the log",
            other => panic!("describe {other:?} here"),
        };
        [
            word(&info.purpose()),
            format!("{at_best}{}", word(&info.durability)),
            word(&info.validity),
            tokens_rise.into(),
        ]
    });
}

#[test]
fn the_table_of_features_is_current() {
    let header = ["URL", "Read locks", "Semaphores", "Minimum hold", "Waiters", "TTL"];
    assert_table("features", header, |info, url| {
        let yes = |offered| if offered { "yes" } else { "no" }.to_owned();
        let waiters = match info.wakeups {
            Wakeups::Push => "notified",
            Wakeups::Poll => "poll",
        };
        let ttl = format!("{} to {}", duration(info.ttl_min), duration(info.ttl_max));
        [format!("`{url}`"), yes(info.shared), yes(info.permits()), yes(info.at_least), waiters.into(), ttl]
    });
}

/// Compares the table under the comment `generated: NAME` with one that has these cells for each engine and its URL.
fn assert_table<const N: usize>(name: &str, header: [&str; N], cells: fn(&EngineInfo, &str) -> [String; N]) {
    let mut table = format!("| Engine | {} |\n|---|{}\n", header.join(" | "), "---|".repeat(N));
    for (info, url) in leasehold::engines().iter().zip(leasehold::url_forms()) {
        let engine = match info.engine {
            "memory" => "memory".to_owned(),
            // The service has the values of the engine behind it.
            "leasehold" => continue,
            engine => format!("[{engine}](engines/{}.md)", engine.replace('+', "-")),
        };
        table += &format!("| {engine} | {} |\n", cells(info, url).join(" | "));
    }
    let section = format!("<!-- generated: {name} -->\n{table}<!-- end -->\n");
    assert!(page(PAGE).contains(&section), "{PAGE} is out of date; replace its table with:\n{section}");
}

/// In the largest unit that divides it.
fn duration(duration: Duration) -> String {
    let millis = duration.as_millis();
    let units = [(3_600_000, "h"), (60_000, "min"), (1_000, "s"), (1, "ms")];
    let (size, unit) = units.into_iter().find(|(size, _)| millis.is_multiple_of(*size)).unwrap();
    format!("{} {unit}", millis / size)
}
