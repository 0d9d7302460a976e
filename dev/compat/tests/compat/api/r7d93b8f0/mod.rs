//! What 7d93b8f0 added to the public API of fbaa161d.

use super::any;

mod core;
mod others;
