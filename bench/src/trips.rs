//! The case `trips`: the sequential round trips of each operation, counted at a proxy.

use std::process::Command;
use std::time::Duration;

use comfy_table::{Table, presets};
use leasehold_core::{Error, ErrorKind, Result};
use leasehold_testkit::proxy::trips::Operation;
use serde::Serialize;

use crate::args::Args;
use crate::clients::delayed;
use crate::contest::Contest;

/// The silence that ends a round. It is longer than Linux delays an acknowledgement.
const SILENCE: Duration = Duration::from_millis(60);

#[derive(Debug, Serialize)]
pub(crate) struct Row {
    operation: String,
    round_trips: u32,
}

pub(crate) async fn run(contest: &Contest, args: &Args) -> Result<Vec<Row>> {
    let message = "this case needs an engine with one server on 127.0.0.1, such as `--start redis`";
    let refusal = || Error::new(ErrorKind::InvalidInput, "bench", message);
    let (url, proxies) = delayed(contest.url(), Duration::ZERO).map_err(|e| refusal().with_source(e))?;
    let [proxy] = &proxies[..] else { return Err(refusal()) };
    let mut rows = Vec::new();
    for operation in Operation::EACH {
        let name = format!("{}-{operation:?}", contest.site().prefix());
        let mut command = Command::new(args.cli()?);
        command.args(["--engine", &url]);
        let connect = async || leasehold::connect(&url).await;
        let round_trips = operation.count(proxy, SILENCE, &name, connect, command).await?;
        rows.push(Row { operation: format!("{operation:?}"), round_trips });
    }
    Ok(rows)
}

pub(crate) fn table(rows: &[Row]) -> String {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header(["operation", "round trips"]);
    table.add_rows(rows.iter().map(|row| [row.operation.clone(), row.round_trips.to_string()]));
    table.to_string()
}
