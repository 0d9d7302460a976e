//! What users rely on: the locks, through a client, between tasks and between processes.

mod cancel;
pub(crate) mod counter;
mod crowd;
mod election;
mod ending;
mod exclusion;
mod names;
mod order;
mod processes;
mod progress;
mod recipes;
mod reservations;
mod sharing;
mod terms;
mod together;

use crate::test::Test;

pub(crate) fn tests() -> Vec<Test> {
    [
        exclusion::tests(),
        sharing::tests(),
        recipes::tests(),
        order::tests(),
        crowd::tests(),
        progress::tests(),
        names::tests(),
        terms::tests(),
        reservations::tests(),
        together::tests(),
        election::tests(),
        ending::tests(),
        cancel::tests(),
        processes::tests(),
    ]
    .concat()
}
