pub(crate) mod round;
pub(crate) mod tally;
mod waker;
