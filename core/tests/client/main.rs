//! The client and the locks over the memory engine.

mod common;
mod locking;
mod observers;
mod shutdown;
mod together;
