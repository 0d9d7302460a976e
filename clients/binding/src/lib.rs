//! What the native libraries for Python, Java and Node share. ADR 64 gives the reasons.
//!
//! There are two layers. Python uses the typed one: a [`Request`] on a [`Connection`] yields a [`Hold`], and whatever does I/O runs
//! as a [`Call`] on the runtime of the [`Process`]. Java and Node use a [`Session`], which offers the same through JSON messages and
//! integer handles; `README.md` lists them.
//!
//! No task calls into the host language (Python, Java or JavaScript), so a pause there cannot stop a renewal. Every future
//! here is cancel safe.

mod call;
mod connection;
mod election;
mod failure;
pub mod fence;
mod hold;
mod holders;
mod holds;
mod job;
mod location;
mod log;
pub mod metrics;
pub mod process;
pub mod query;
mod queue;
mod request;
mod reservation;
mod runtime;
mod session;
mod settings;
mod skip;
mod spec;
pub mod statements;
mod testing;
mod transaction;

pub use call::Call;
pub use connection::Connection;
pub use failure::{Failure, Result, use_keyword_arguments};
pub use hold::{Acquisition, Grant, Hold, Undelivered};
pub use holds::Owner;
pub use job::{JobSpec, Skip};
pub use leasehold_core::sync::Unpoisoned;
pub use location::{location, other_engine_warning};
pub use log::{Code, Level, Log};
pub use process::Process;
pub use queue::Queue;
pub use request::{Acquired, Request};
pub use reservation::ReservationKey;
pub use runtime::within;
pub use session::Session;
pub use settings::{LoginRequest, Settings, check_url, credentials, join_url};
pub use spec::{Kind, Spec};
pub use testing::{Fault, TestEngine};
pub use transaction::{Reason, Releases, Transaction, Within};
