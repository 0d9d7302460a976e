//! What one engine stores about one move.

use std::collections::BTreeMap;

use leasehold_core::engine::word;
use serde::{Deserialize, Serialize};

use crate::schema::identity::Identity;
use crate::schema::scope::Scope;

/// The latest move of one [`Scope`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    #[serde(flatten)]
    pub(crate) scope: Scope,
    /// The engines' names in the file of the move. They matter to the shard hash, and to the first release.
    pub(crate) from: Vec<String>,
    pub(crate) to: Vec<String>,
    /// The identities of those engines. Empty if the first release wrote the record last.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) identities: BTreeMap<String, Identity>,
    pub(crate) state: State,
    /// The state of a superseded entry, which still applies to the names that no later entry matches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) was: Option<State>,
    pub(crate) offset: u64,
    pub(crate) previous: u64,
    pub(crate) floor: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum State {
    /// Clients have held both engines, and the cut-over is still to come.
    Pending,
    /// The route lives on this engine.
    Done,
    /// The route has left this engine.
    Retired,
    /// A later entry has the same pattern, but other names. This one keeps its names' offset.
    Superseded,
}

impl Entry {
    /// An entry that does not say where its names live.
    pub(crate) fn blank(scope: Scope) -> Self {
        Self {
            scope,
            from: Vec::new(),
            to: Vec::new(),
            identities: BTreeMap::new(),
            state: State::Superseded,
            was: None,
            offset: 0,
            previous: 0,
            floor: 0,
        }
    }

    /// The state that applies to this entry's names; `None` if it says nothing about them.
    pub(crate) fn status(&self) -> Option<State> {
        if self.state == State::Superseded { self.was } else { Some(self.state) }
    }

    pub(crate) fn status_word(&self) -> Option<String> {
        self.status().as_ref().map(word)
    }

    /// Why a configuration that this entry does not allow is refused, and the remedy. It follows the route's pattern.
    pub(crate) fn objection(&self, scope: &Scope) -> String {
        let (from, to) = (self.from.join(", "), self.to.join(", "));
        let subject = if self.scope.pattern == scope.pattern {
            String::new()
        } else {
            format!("has names of the route `{}`, which ", self.scope.pattern)
        };
        if self.status() == Some(State::Pending) {
            return format!(
                "{subject}began a move from {from} to {to} that was never cut over, so its tokens could fall; restore that \
                 `move`, and run `leasehold move --cut-over`"
            );
        }
        format!(
            "{subject}has moved from {from} to {to}, so this configuration is out of date and its tokens could fall; route it to \
             the engines that were called {to} in that move, and add a `move` from there to go back. If they have lost their data, \
             restore it, or see `leasehold move --forget`"
        )
    }
}
