//! What d92fae44 added to the public API of 7d93b8f0.

mod core;
mod facade;
