//! The token check, and the error for a stale token.

use std::fmt;

use leasehold_core::{Mode, Token};

/// The highest exclusive token and the highest shared token that a storage has seen.
///
/// An exclusive token is admitted if it is not below either mark, and a shared token if it is not below the exclusive
/// mark. One mark would not be enough, because concurrent readers are all valid whatever the order of their tokens.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Marks {
    exclusive: u64,
    shared: u64,
}

impl Marks {
    /// Creates marks from stored numbers. 0 means that no token was seen.
    pub const fn new(exclusive: u64, shared: u64) -> Self {
        Self { exclusive, shared }
    }

    /// The highest exclusive token, 0 if there was none.
    pub const fn exclusive(&self) -> u64 {
        self.exclusive
    }

    /// The highest shared token, 0 if there was none.
    pub const fn shared(&self) -> u64 {
        self.shared
    }

    /// Admits an access and raises the mark to its token.
    ///
    /// # Errors
    /// [`Stale`] if the token is below the mark. The marks are then unchanged.
    pub fn admit(&mut self, mode: Mode, token: Token) -> Result<(), Stale> {
        let number = token.get();
        let seen = self.barrier(mode);
        if number < seen {
            return Err(Stale { presented: token, seen });
        }
        match mode {
            Mode::Exclusive => self.exclusive = number,
            Mode::Shared => self.shared = self.shared.max(number),
        }
        Ok(())
    }

    /// The lowest token that is admitted in this mode.
    pub(crate) fn barrier(&self, mode: Mode) -> u64 {
        match mode {
            Mode::Exclusive => self.exclusive.max(self.shared),
            Mode::Shared => self.exclusive,
        }
    }
}

/// The storage has seen a later holder's token, so this holder has lost its lock, even if its lease looks valid.
///
/// Do not retry the access. Acquire the lock again, and read again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stale {
    /// The token that was refused. For a node of a hierarchy, it may be an ancestor's.
    pub presented: Token,
    /// The storage's mark. A token must be at least this high to be admitted.
    pub seen: u64,
}

impl fmt::Display for Stale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "token {} is stale, the storage has seen {}: the lock has passed on to a later holder",
            self.presented, self.seen
        )
    }
}

impl std::error::Error for Stale {}

#[cfg(test)]
mod tests {
    use Mode::{Exclusive, Shared};

    use super::*;

    fn token(number: u64) -> Token {
        Token::new(number).unwrap()
    }

    #[test]
    fn readers_of_one_time_are_admitted_in_any_order_and_writers_are_not() {
        let mut marks = Marks::default();
        marks.admit(Exclusive, token(1)).unwrap();
        marks.admit(Shared, token(3)).unwrap();
        marks.admit(Shared, token(2)).unwrap();
        assert_eq!(marks, Marks::new(1, 3));
        assert_eq!(marks.admit(Exclusive, token(2)), Err(Stale { presented: token(2), seen: 3 }));
        marks.admit(Exclusive, token(4)).unwrap();
        assert_eq!(marks.admit(Shared, token(3)), Err(Stale { presented: token(3), seen: 4 }));
        assert_eq!(marks.admit(Exclusive, token(1)), Err(Stale { presented: token(1), seen: 4 }));
        assert_eq!(marks, Marks::new(4, 3), "a refusal changes nothing");
    }

    #[test]
    fn the_holder_is_admitted_again_and_again() {
        let mut marks = Marks::default();
        for _ in 0..3 {
            marks.admit(Exclusive, token(7)).unwrap();
        }
        assert_eq!(marks, Marks::new(7, 0));
    }

    #[test]
    fn a_refusal_says_what_was_seen() {
        let stale = Marks::new(34, 0).admit(Exclusive, token(33)).unwrap_err();
        assert_eq!(
            stale.to_string(),
            "token 33 is stale, the storage has seen 34: the lock has passed on to a later holder"
        );
    }
}
