pub(crate) mod round;
pub(crate) mod tally;
pub(crate) mod waker;
