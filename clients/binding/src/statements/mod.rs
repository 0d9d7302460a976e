//! Reads just enough of the application's SQL to follow its transactions. The test cases are in `statements.json`.

mod calls;
mod ending;
mod scan;
mod server;
mod tokens;

pub use ending::ending;
pub use scan::{Statement, Verb, effect, scan};
pub use server::{WriteQueries, write_queries};

/// The shared cases that have this field.
#[cfg(test)]
fn cases(field: &str) -> Vec<serde_json::Value> {
    let mut cases: Vec<serde_json::Value> =
        serde_json::from_str(include_str!("../../statements.json")).unwrap();
    cases.retain(|case| case.get(field).is_some());
    assert!(!cases.is_empty());
    cases
}
