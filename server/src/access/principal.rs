//! A caller, and what it may do.

use std::sync::Arc;
use std::time::Duration;

use leasehold::remote::wire::{Code, Problem};

use crate::tokens::Grant;
use crate::tokens::right::Right;

#[derive(Debug)]
pub(crate) struct Principal {
    /// The principal's name. It is hashed into each claim's id, so that a principal can renew or release only its own claims.
    pub(crate) name: Arc<str>,
    pub(crate) rights: Vec<Right>,
    /// The principal may use the lock names that start with one of these prefixes. The empty prefix allows all names.
    pub(crate) prefixes: Vec<String>,
    pub(crate) max_ttl: Option<Duration>,
}

impl From<Grant> for Principal {
    fn from(Grant { name, prefixes, rights, max_ttl }: Grant) -> Self {
        let prefixes = if prefixes.is_empty() { vec![String::new()] } else { prefixes };
        Self { name: name.into(), rights, prefixes, max_ttl }
    }
}

impl Principal {
    /// The principal of every caller if the service has no tokens.
    pub(crate) fn anonymous() -> Self {
        Self {
            name: "anonymous".into(),
            rights: vec![Right::Read, Right::Lock, Right::Admin],
            prefixes: vec![String::new()],
            max_ttl: None,
        }
    }

    pub(crate) fn require(&self, right: Right) -> Result<(), Problem> {
        if self.rights.contains(&right) || right == Right::Read && self.rights.contains(&Right::Admin) {
            return Ok(());
        }
        let detail = format!("`{}` lacks the right `{right}`; use a bearer token that has it", self.name);
        Err(Problem::new(Code::Forbidden, detail))
    }

    /// Whether the name is under one of the principal's prefixes.
    pub(crate) fn covers(&self, name: &str) -> bool {
        self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    pub(crate) fn authorize(&self, right: Right, name: &str) -> Result<(), Problem> {
        self.require(right)?;
        if self.covers(name) {
            return Ok(());
        }
        let prefixes = self.prefixes.join("`, `");
        let detail = format!("`{}` may not use `{name}`; its names must start with `{prefixes}`", self.name);
        Err(Problem::new(Code::Forbidden, detail))
    }
}
