//! `leasehold leader`.

use crate::engine::Source;
use crate::exit::{End, Failure};

#[derive(Debug, clap::Args)]
pub(crate) struct LeaderArgs {
    pub(crate) name: String,
}

pub(crate) fn leader(_source: &Source, _args: &LeaderArgs) -> Result<End, Failure> {
    todo!()
}
