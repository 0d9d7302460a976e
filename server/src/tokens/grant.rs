//! What a bearer token allows.

use std::time::Duration;

use leasehold::Name;
use leasehold::remote::wire::millis;
use serde::{Serialize, Serializer};

use super::right::Right;
use super::secret;

/// The longest name of a principal, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// What a bearer token allows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Grant {
    /// The principal: 1 to 64 ASCII letters, digits, `-`, `_`, `.` or `@`. Tokens with the same name share their claims and limits.
    pub name: String,
    /// The token works on the lock names that start with one of these. An empty list allows all names.
    pub prefixes: Vec<String>,
    /// What the token may do. The list must have at least one right.
    pub rights: Vec<Right>,
    /// The longest TTL and minimum hold. The service's own limit applies as well.
    #[serde(rename = "max_ttl_ms", serialize_with = "as_millis")]
    pub max_ttl: Option<Duration>,
}

fn as_millis<S: Serializer>(span: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
    span.map(millis).serialize(serializer)
}

impl Grant {
    /// Validates the grant. An error message gives the cause and the remedy.
    pub(super) fn check(&self) -> Result<(), String> {
        if self.prefixes.iter().chain([&self.name]).any(|text| secret::occurs_in(text)) {
            return Err("the name or a prefix contains a bearer token; use a name such as `shop`".into());
        }
        check_name(&self.name)?;
        self.prefixes.iter().try_for_each(|prefix| check_prefix(prefix))?;
        if self.rights.is_empty() {
            return Err("the token has no rights; give one or more of `read`, `lock` and `admin`".into());
        }
        if self.max_ttl.map(millis) == Some(0) {
            return Err("the maximum TTL is less than 1ms; give a longer one, or none".into());
        }
        Ok(())
    }
}

fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "`{name:.80}` is not a valid name for a token; use 1 to {NAME_BYTES_MAX} ASCII letters, digits, `-`, `_`, `.` or `@`"
    ))
}

fn check_prefix(prefix: &str) -> Result<(), String> {
    // An empty prefix may come from an unset shell variable, which must not grant access to every name.
    if prefix.is_empty() {
        return Err("a prefix is empty; to allow all names, give no prefix".into());
    }
    Name::new(prefix).map_err(|why| format!("no lock can have the prefix `{prefix:.80}`: {why}"))?;
    if prefix.contains('*') {
        return Err(format!(
            "the prefix `{prefix}` has a `*`, but a prefix is not a pattern; give the start of the names, such as `shop/`, or no prefix for all names"
        ));
    }
    Ok(())
}
