//! The HTTP lock service behind `leasehold serve`. `docs/service.md` in the repository is its manual.
//!
//! The service passes `join`, `refresh` and `leave` to an engine and holds no guards: each remote client owns its lease. It renews
//! a waiting claim only while a request of its owner is open, and a held claim only when the owner asks.
//!
//! ```no_run
//! # async fn example() -> leasehold::Result<()> {
//! use leasehold_server::{Config, Server};
//!
//! let engine = leasehold_server::open("sqlite:service.db").await?;
//! let server = Server::bind(engine, Config::default()).await?;
//! server.run(std::future::pending()).await;
//! # Ok(()) }
//! ```

#[cfg(windows)]
compile_error!(
    "the `leasehold` command and its lock service do not support Windows; build them in WSL, or use a library"
);

// `listener` accepts connections, and `api` has the routes. In front of them, `api::admission` asks `access` for the caller and `load`
// for its limits. A request's `key` and `terms` give a claim, which `claims` counts and `forward` sends to the engine. `wait` keeps the
// claims of long polls.
mod access;
mod api;
mod config;
mod dashboard;
mod engine;
mod http;
mod listener;
mod queue;
mod server;
mod service;
mod state;
mod sync;
pub mod tokens;

pub use config::{Config, Limits, Tls};
pub use engine::{open, open_with};
pub use server::Server;
pub use tokens::right::Right;
