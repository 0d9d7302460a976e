//! `leasehold top`.

use crate::engine::Source;
use crate::exit::{End, Failure};

#[derive(Debug, clap::Args)]
pub(crate) struct TopArgs {}

pub(crate) fn top(_source: &Source, _args: &TopArgs) -> Result<End, Failure> {
    todo!()
}
