//! `leasehold elect`.

use crate::engine::Source;
use crate::exit::{End, Failure};

#[derive(Debug, clap::Args)]
pub(crate) struct ElectArgs {
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) metrics: crate::metrics::MetricsArgs,
}

pub(crate) fn elect(_source: Source, _args: &ElectArgs) -> Result<End, Failure> {
    todo!()
}
