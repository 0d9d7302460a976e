//! `--metrics`.

use crate::engine::Source;
use crate::exit::{End, Failure};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct MetricsArgs {}

/// Runs a subcommand, and exports its metrics as `args` say.
pub(crate) fn exported(
    _args: &MetricsArgs,
    source: Source,
    subcommand: impl FnOnce(Source) -> Result<End, Failure>,
) -> Result<End, Failure> {
    subcommand(source)
}

/// Adds the command's observers to a client.
pub(crate) fn observed(connect: leasehold::Connect) -> leasehold::Connect {
    connect.observer(std::sync::Arc::new(crate::verbose::Events))
}
