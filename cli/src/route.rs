//! `leasehold route`.

use crate::engine::Source;
use crate::exit::{End, Failure};

#[derive(Debug, clap::Args)]
pub(crate) struct RouteArgs {}

pub(crate) fn route(_source: &Source, _args: &RouteArgs) -> Result<End, Failure> {
    todo!()
}
