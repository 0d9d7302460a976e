//! Joining, renewing, leaving and waking waiters.

mod batch;
mod delivery;
mod homes;
mod join;
mod leave;
mod request;
mod watch;
