//! The core of leasehold: the queue rule, the engine contract, the client that owns claims, and the memory engine.
//!
//! Programs use the `leasehold` crate, which adds the engines. This crate is internal to leasehold, and may change in any release. It
//! contains no other engine and no exporter, and has TLS only with the feature `tls`. To write an engine, start at [`kit`].

pub mod claim;
pub mod client;
pub mod clock;
pub mod credentials;
pub mod engine;
mod error;
#[doc(hidden)]
pub mod escape;
pub mod examine;
mod info;
pub mod kit;
pub mod ledger;
mod listing;
mod lock;
#[doc(hidden)]
pub mod mark;
mod memory;
mod name;
pub mod observe;
mod pattern;
pub mod route;
pub mod sync;
#[doc(hidden)]
pub mod system;
#[doc(hidden)]
pub mod testing;
#[doc(hidden)]
pub mod text;
#[cfg(feature = "tls")]
pub mod tls;
mod token;
pub mod url;
mod util;
pub mod warnings;

pub use claim::{Claim, ClaimId, ClaimRef, Leave, Manner, Meta, Refresh};
pub use client::{Builder, Client, Driver};
pub use clock::{Clock, Env, Moment, Rng};
pub use engine::{
    Batch, Engine, EngineInfo, Guarantee, Hint, Hints, ListingHandle, Page, Query, Reply, Standing,
};
pub use error::{Error, ErrorKind, Outcome, Result};
pub use lock::job::{self, Job};
pub use lock::{
    All, Campaign, DEPTH_MAX, Election, Guard, Guards, Hierarchy, IfFree, Leader, Lease, Mode, Mutex, Node,
    OWNER_ID_BYTES_MAX, Permit, Pool, PoolGuard, Reservation, ReservationState, ReservationView, Reserved,
    Role, Roles, RwLock, Semaphore, Term,
};
#[doc(hidden)]
pub use lock::{AsHold, FoundReservation, UndeliveredReservation};
pub use memory::Memory;
pub use name::{NAME_BYTES_MAX, Name};
pub use pattern::Pattern;
pub use token::{Mint, TOKEN_END, Token};
