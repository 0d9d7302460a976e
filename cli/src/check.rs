//! `leasehold check`.

use crate::args::EngineArgs;
use crate::exit::{End, Failure};

#[derive(Debug, clap::Args)]
pub(crate) struct CheckArgs {}

pub(crate) fn check(_engine: &EngineArgs, _args: &CheckArgs) -> Result<End, Failure> {
    todo!()
}
