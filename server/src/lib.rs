//! The HTTP lock service behind `leasehold serve`. `docs/service.md` in the repository is its manual.
//!
//! This crate is internal to leasehold, so its Rust interface may change in any release.
//!
//! The service passes `join`, `refresh` and `leave` to an engine and holds no guards: each remote client owns its lease. The
//! service renews a waiting claim only while the claim's owner has a request open, and a held claim only when the owner asks for
//! a renewal.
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

// The modules. Each imports only from those listed after it.
//
// - `server`, `engine`: starting and stopping the service; opening and checking its engine.
// - `listener`: accepts connections and runs HTTP on them.
// - `api`: the routes, and the middleware that admits requests.
// - `dashboard`: the web page and its data.
// - `http`: the extractors and responses that the handlers share.
// - `queue`: turns requests into claims, sends them to the engine, and waits for locks.
// - `service`: `Service`, which owns the engine and the tables; reads from the engine.
// - `state`: the tables and limits that a replica keeps in memory.
// - `access`: finds the principal of a request.
// - `tokens`: the file of bearer tokens.
// - `config`: the settings, and reading the files that they name.
//
// Terms used throughout:
//
// - A *replica* is one process of the service. A *principal* is an authenticated caller.
// - A *key* is the caller's secret for one claim. The claim's public id is a hash of the key.
// - Any replica can serve a *portable* claim. A *bound* claim can be served only by its *home*, the replica that it joined
//   through. The engine determines which kind a claim is.
// - A *try* is a `join` that never leaves the claim waiting: it is granted at once or refused.
// - A *lane* is a set of lock names that depend on the same servers. A service without routes has one lane.
// - A *turn* is a permit for costly work, such as a read. See `state::turns`.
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
pub mod tokens;

pub use config::{Config, Limits, Tls};
pub use engine::{open, open_with};
pub use server::Server;
pub use tokens::right::Right;
