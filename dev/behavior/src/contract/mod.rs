//! A test for every rule and clause of the contract (the module docs of `leasehold_core::engine`). The tests call the trait
//! directly, and each lists the broken engines that it must catch.

mod batches;
mod deadlines;
mod hints;
mod jobs;
mod leaving;
mod looking;
mod missing;
mod portable;
mod raising;
mod renewal;
mod setting;
mod tokens;
mod trying;

use crate::test::Test;

pub(crate) fn tests() -> Vec<Test> {
    [
        renewal::tests(),
        batches::tests(),
        leaving::tests(),
        deadlines::tests(),
        hints::tests(),
        tokens::tests(),
        raising::tests(),
        trying::tests(),
        missing::tests(),
        looking::tests(),
        portable::tests(),
        setting::tests(),
        jobs::tests(),
    ]
    .concat()
}
