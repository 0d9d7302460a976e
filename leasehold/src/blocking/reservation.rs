//! Reservations for code without async.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{ReservationView, Reserved, Result, Token};

use super::{Background, Guard, Mutex, Pool, Semaphore};

/// Defines blocking methods that return the result of the async method of the same name.
macro_rules! forward {
    ($lock:ident: $($method:ident($($argument:ident: $type:ty),*) -> $output:ty;)+) => {$(
        #[doc = concat!(
            "The blocking form of [`leasehold::", stringify!($lock), "::", stringify!($method), "`](leasehold_core::", stringify!($lock),
            "::", stringify!($method), ")."
        )]
        ///
        /// # Errors
        /// The same as for the async API.
        pub fn $method(&self, $($argument: $type),*) -> Result<$output> {
            self.runtime.block_on(self.lock.$method($($argument),*))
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
            reservations() -> Vec<ReservationView>;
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

/// The blocking form of [`leasehold::Reservation`](leasehold_core::Reservation).
#[derive(Clone, Debug)]
pub struct Reservation {
    lock: leasehold_core::Reservation,
    runtime: Arc<Background>,
}

impl Reservation {
    /// Sets how many of a semaphore's permits are reserved. The default is 1.
    #[must_use]
    pub fn permits(self, permits: u32) -> Self {
        Self { lock: self.lock.permits(permits), ..self }
    }

    forward! { Reservation:
        reserve(span: Duration) -> Option<Reserved>;
        reserve_within(span: Duration, wait: Duration) -> Reserved;
        extend(span: Duration) -> Reserved;
        end() -> bool;
        read() -> Option<ReservationView>;
    }

    /// Returns a guard for work under the reservation; see [`leasehold::Reservation::work_under`](leasehold_core::Reservation::work_under).
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn work_under(&self, wait: Duration) -> Result<Guard> {
        let guard = self.runtime.block_on(self.lock.work_under(wait))?;
        Ok(Guard { guard, runtime: Arc::clone(&self.runtime) })
    }
}

/// Defines the method that returns a [`Reservation`].
macro_rules! by_owner_id {
    ($($lock:ident),+) => {$(
        impl $lock {
            /// Returns a handle to the reservation that `owner_id` has or makes here. Nothing is sent.
            ///
            /// # Errors
            /// The same as for the async API.
            pub fn reservation(&self, owner_id: &str) -> Result<Reservation> {
                Ok(Reservation { lock: self.lock.reservation(owner_id)?, runtime: Arc::clone(&self.runtime) })
            }
        }
    )+};
}

by_owner_id!(Mutex, Semaphore, Pool);
