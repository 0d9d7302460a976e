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
    /// The names of the old engines (and in `to`, of the new ones) in the configuration that made the move. Names are stored
    /// because they decide which shard has a lock, and because an entry may have no identities.
    pub(crate) from: Vec<String>,
    pub(crate) to: Vec<String>,
    /// The identities of the engines in `from` and `to`, by name. A stored entry may have none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) identities: BTreeMap<String, Identity>,
    pub(crate) state: State,
    /// The state that this entry had before it was superseded. That state still applies to the names that no later entry
    /// matches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) was: Option<State>,
    /// The amount that is added to this engine's tokens.
    pub(crate) offset: u64,
    /// The offset before the latest cut-over.
    pub(crate) previous: u64,
    /// An upper bound on the tokens from before the move. A token at or below it is an error.
    pub(crate) floor: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum State {
    /// The move has begun, so clients may hold locks on both engines. The cut-over has not happened yet.
    Pending,
    /// The cut-over has happened, and the route has moved to this engine.
    Done,
    /// The route has moved away from this engine.
    Retired,
    /// A later entry has the same pattern, but covers other names because its `except` list differs. This entry is kept, so that
    /// its names keep their offset.
    Superseded,
}

impl Entry {
    /// Creates an entry that allows the scope's names on any engine.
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

    /// The state that applies to this entry's names, which for a superseded entry is its earlier state. `None` for a blank
    /// entry.
    pub(crate) fn status(&self) -> Option<State> {
        if self.state == State::Superseded { self.was } else { Some(self.state) }
    }

    pub(crate) fn status_word(&self) -> Option<String> {
        self.status().as_ref().map(word)
    }

    /// The end of the error message for a configuration that contradicts this entry: the cause and the remedy. The caller puts
    /// the route's pattern before it.
    pub(crate) fn explain(&self, scope: &Scope) -> String {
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
