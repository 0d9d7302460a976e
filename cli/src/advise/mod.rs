//! `leasehold advise`.

use crate::exit::{End, Failure};

#[derive(Debug, clap::Args)]
pub(crate) struct AdviseArgs {}

pub(crate) fn advise(_args: &AdviseArgs) -> Result<End, Failure> {
    todo!()
}
