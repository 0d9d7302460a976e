//! The rights that a bearer token can have.

use std::fmt;
use std::str::FromStr;

use leasehold_core::engine::word;
use serde::{Deserialize, Serialize};

use crate::config::files::refusal;

/// What a bearer token allows on the names under its prefixes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Right {
    /// List locks, check fencing tokens, follow leaders, and read metrics.
    Read,
    /// Acquire locks, and renew and release one's own.
    Lock,
    /// Unlock the locks of others. It includes [`Read`](Self::Read).
    Admin,
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&word(self))
    }
}

impl FromStr for Right {
    type Err = leasehold::Error;

    fn from_str(text: &str) -> leasehold::Result<Self> {
        let mut all = [Self::Read, Self::Lock, Self::Admin].into_iter();
        all.find(|right| word(right).eq_ignore_ascii_case(text.trim()))
            .ok_or_else(|| refusal(&format!("`{text}` is not a right; use `read`, `lock` or `admin`")))
    }
}
