//! The conformance suite: what every engine must do, on any engine and any stack of layers.
//!
//! ```text
//! cargo run -p leasehold-behavior -- --engine memory: --engine sqlite:temp [--layer chaos=7] [filter]
//! ```
//! Each test decides from the [`EngineInfo`](leasehold::EngineInfo) whether it applies. The tests that `info()` excludes are
//! printed, and compared with the lists in `pinned/`. Every contract test also runs on deliberately broken engines
//! ([`broken`]) and must fail there, because a suite that cannot fail proves nothing.
//!
//! Nothing here asserts that something happens *fast*. What must not happen too early is checked against clock
//! readings that bound it soundly, however slow the machine is; what must happen is awaited, with a generous
//! bound that only a hang exceeds.

mod broken;
mod cli;
mod contract;
mod differential;
mod families;
mod fault_injection;
mod primitives;
mod probe;
#[cfg(feature = "server")]
mod replica;
mod seen;
mod servers;
mod setup;
mod stack;
mod suite;
mod test;
mod verdict;
mod wait;
mod worker;

pub use cli::main;
