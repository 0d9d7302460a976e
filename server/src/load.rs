//! Limits the requests that are open, other than renewals and releases. Those are never refused for load.

use std::sync::{Arc, Mutex};

use hashbrown::HashMap;
use leasehold::remote::wire::{Code, Problem};

use crate::access::Principal;
use crate::config::Limits;
use crate::service::lock;

pub(crate) struct Load {
    principal_max: usize,
    total_max: usize,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    total: usize,
    by_principal: HashMap<Arc<str>, usize>,
}

/// An open request, which counts until this is dropped.
pub(crate) struct Admitted<'a> {
    load: &'a Load,
    principal: &'a str,
}

impl Load {
    pub(crate) fn new(limits: &Limits) -> Self {
        let total_max = limits.connections - limits.connections.div_ceil(4);
        Self { principal_max: limits.polls, total_max, open: Mutex::default() }
    }

    pub(crate) fn admit<'a>(&'a self, principal: &'a Principal) -> Result<Admitted<'a>, Problem> {
        let Open { total, by_principal } = &mut *lock(&self.open);
        let own = by_principal.entry(Arc::clone(&principal.name)).or_default();
        let detail = if *own >= self.principal_max {
            format!(
                "`{}` has {own} open requests, which is the limit; retry later, or raise `--max-polls`",
                principal.name
            )
        } else if *total >= self.total_max {
            format!(
                "the service has {total} open requests, which is the limit; retry later, or raise `--max-connections`"
            )
        } else {
            *own += 1;
            *total += 1;
            return Ok(Admitted { load: self, principal: &principal.name });
        };
        Err(Problem::new(Code::Limit, detail))
    }

    /// How many requests count now.
    pub(crate) fn open(&self) -> usize {
        lock(&self.open).total
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let open = &mut *lock(&self.load.open);
        open.total -= 1;
        if let Some(own) = open.by_principal.get_mut(self.principal) {
            *own -= 1;
        }
    }
}
