//! Reservations for code without async.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{Result, Token};

use super::{Guard, Mutex, Pool, Semaphore};

/// Defines blocking methods that return the result of the async method of the same name.
macro_rules! forward {
    ($lock:ident: $($method:ident($($argument:ident: $type:ty),+) -> $output:ty;)+) => {$(
        #[doc = concat!(
            "The blocking form of [`leasehold::", stringify!($lock), "::", stringify!($method), "`](leasehold_core::", stringify!($lock),
            "::", stringify!($method), ")."
        )]
        ///
        /// # Errors
        /// The same as for the async API.
        pub fn $method(&self, $($argument: $type),+) -> Result<$output> {
            self.runtime.block_on(self.lock.$method($($argument),+))
        }
    )+};
}

/// Defines the methods that a mutex and a semaphore share.
macro_rules! reservations {
    ($lock:ident) => {
        forward! { $lock:
            reserve(span: Duration) -> Option<Token>;
            reserve_within(span: Duration, wait: Duration) -> Token;
            extend_reservation(token: Token, span: Duration) -> Duration;
            end_reservation(token: Token) -> bool;
        }

        /// Returns a guard for work under a reservation; see [`leasehold::Mutex::work_under`](leasehold_core::Mutex::work_under).
        ///
        /// # Errors
        /// The same as for the async API.
        pub fn work_under(&self, token: Token, wait: Duration) -> Result<Guard> {
            let guard = self.runtime.block_on(self.lock.work_under(token, wait))?;
            Ok(Guard { guard, runtime: Arc::clone(&self.runtime) })
        }
    };
}

impl Mutex {
    reservations!(Mutex);
}

impl Semaphore {
    reservations!(Semaphore);
    forward! { Semaphore: reserve_many_within(permits: u32, span: Duration, wait: Duration) -> Token; }
}

impl Pool {
    forward! { Pool:
        reserve(span: Duration) -> Option<(String, Token)>;
        reserve_within(span: Duration, wait: Duration) -> (String, Token);
    }
}
