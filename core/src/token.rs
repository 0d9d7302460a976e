//! Fencing tokens.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use crate::error::{Error, ErrorKind, Result};

/// One more than the largest token: 2^53, above which a Lua or JSON number (a double) would round it.
pub const TOKEN_END: u64 = 1 << 53;

/// The fencing token of a held claim. The tokens of a lock's conflicting holds strictly increase.
///
/// Send it with every access to the storage, which must refuse it if it has seen a higher one. That protects data from
/// a holder that was paused beyond its lease.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "u64")]
pub struct Token(NonZeroU64);

impl Token {
    /// Creates a token. Returns `None` at or above 2^53, and for 0, which stored formats use for "no token".
    pub const fn new(number: u64) -> Option<Self> {
        match NonZeroU64::new(number) {
            Some(number) if number.get() < TOKEN_END => Some(Self(number)),
            _ => None,
        }
    }

    /// The number.
    pub const fn get(self) -> u64 {
        self.0.get()
    }
}

/// Converts to and from an integer type. Every token fits into `i64`, which is SQL's `BIGINT`.
macro_rules! convert {
    ($integer:ty) => {
        impl From<Token> for $integer {
            fn from(token: Token) -> Self {
                token.get() as Self
            }
        }

        impl TryFrom<$integer> for Token {
            type Error = Error;

            fn try_from(number: $integer) -> Result<Self> {
                u64::try_from(number).ok().and_then(Self::new).ok_or_else(invalid)
            }
        }
    };
}
convert!(u64);
convert!(i64);

impl FromStr for Token {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        text.parse().ok().and_then(Self::new).ok_or_else(invalid)
    }
}

fn invalid() -> Error {
    Error::new(ErrorKind::InvalidInput, "token", "a fencing token is a whole number from 1 to 2^53 - 1")
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

/// A counter that issues tokens. If it starts at a clock reading, its tokens are above those of earlier runs as long as
/// the clock has not gone back.
#[derive(Debug, Clone)]
pub struct Mint {
    last: u64,
}

impl Mint {
    /// A mint whose first token is above `floor`.
    pub const fn above(floor: u64) -> Self {
        Self { last: floor }
    }

    /// The last token issued, or the floor.
    pub const fn last(&self) -> u64 {
        self.last
    }

    /// Raises the floor; never lowers it.
    pub fn raise(&mut self, floor: u64) {
        self.last = self.last.max(floor);
    }

    /// Issues the proposed token if it is above all earlier ones, and otherwise the next token.
    ///
    /// # Panics
    /// As [`mint`](Self::mint).
    pub fn grant(&mut self, proposed: Option<Token>) -> Token {
        match proposed {
            Some(token) if token.get() > self.last => {
                self.last = token.get();
                token
            }
            _ => self.mint(),
        }
    }

    /// Issues the next token.
    ///
    /// # Panics
    /// If the counter reaches 2^53, where tokens would be rounded. A microsecond clock reaches it in the year 2255.
    pub fn mint(&mut self) -> Token {
        self.last += 1;
        Token::new(self.last).expect("fencing tokens are exhausted at 2^53")
    }
}
