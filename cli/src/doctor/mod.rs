//! `leasehold doctor`.

use crate::engine::Source;
use crate::exit::{End, Failure};

#[derive(Debug, clap::Args)]
pub(crate) struct DoctorArgs {}

pub(crate) fn doctor(_source: &Source, _args: &DoctorArgs) -> Result<End, Failure> {
    todo!()
}
