//! The move record: what an engine stores about the routes that have moved to or from it. The crate's documentation describes
//! the format.

use leasehold_core::engine::{QueueView, SETTING_BYTES_MAX};
use leasehold_core::{Error, ErrorKind, Name, Outcome, Pattern, Result, Standing, Token};
use serde::{Deserialize, Serialize};

use crate::schema::entry::{Entry, State};
use crate::schema::identity::Identity;
use crate::schema::pattern::StoredPattern;
use crate::schema::scope::Scope;
use crate::schema::tag;

const FORMAT: u32 = 1;

/// The pattern of the dummy entry that holds the engine's identity. Format 1 has no field for the identity.
const IDENTITY: &str = "leasehold#leasehold-identity";

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    format: u32,
    version: u64,
    #[serde(skip)]
    pub(crate) identity: Option<Identity>,
    moves: Vec<Entry>,
}

/// How to turn an engine's token for one lock name into the token that clients get: add `offset`, and require a result above
/// `floor`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Shift {
    pub(crate) offset: u64,
    pub(crate) floor: u64,
}

impl Record {
    pub(crate) fn parse(stored: Option<&str>) -> Result<Self> {
        let Some(text) = stored.filter(|text| *text != "{}") else {
            return Ok(Self { format: FORMAT, version: 0, identity: None, moves: Vec::new() });
        };
        let parsed = serde_json::from_str(text).ok().filter(|record: &Self| record.format == FORMAT);
        let mut record = parsed.ok_or_else(|| {
            let message = "the engine's stored token offsets are damaged or from a later release; upgrade this client, or \
                           restore them from a backup";
            Error::new(ErrorKind::Corrupt, "read the token offsets", message)
        })?;
        let holder = record.moves.iter().position(|entry| entry.scope.pattern.as_str() == IDENTITY);
        record.identity = holder.and_then(|at| record.moves.remove(at).to.pop()).map(Identity);
        Ok(record)
    }

    /// Raises the version, and returns the JSON to store. The version is at least the wall time, so that it still rises after
    /// the engine has lost the record.
    pub(crate) fn into_next_text(mut self, wall_micros: u64) -> Result<String> {
        self.version = self.version.saturating_add(1).max(wall_micros);
        if let Some(Identity(identity)) = self.identity.take() {
            let scope = Scope {
                pattern: StoredPattern(Pattern::new(IDENTITY)?),
                except: Default::default(),
                region: None,
            };
            self.moves.insert(0, Entry { to: vec![identity], ..Entry::blank(scope) });
        }
        serde_json::to_string(&self).ok().filter(|text| text.len() <= SETTING_BYTES_MAX).ok_or_else(|| {
            let message = format!(
                "the engine's stored moves would exceed {SETTING_BYTES_MAX} bytes; move to another lock space"
            );
            Error::new(ErrorKind::Refused, "move a route", message)
        })
    }

    /// Whether this record takes precedence over `other`: either `other` is an earlier version of it, or `other` was started
    /// from scratch after the engine had lost this record.
    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        if self.identity == other.identity {
            return self.version > other.version;
        }
        let rank = |record: &Self| (record.moves.iter().map(|entry| entry.floor).max(), record.version);
        rank(self) > rank(other)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.moves.is_empty()
    }

    /// Gives a cloned engine a new identity in place of the one that it copied. Does nothing if another client has already
    /// replaced `old`.
    pub(crate) fn replace_identity(&mut self, old: &Identity, new: Identity) {
        if self.identity.as_ref() == Some(old) {
            let mentions = self.moves.iter_mut().flat_map(|entry| entry.identities.values_mut());
            mentions.filter(|identity| *identity == old).for_each(|identity| *identity = new.clone());
            self.identity = Some(new);
        }
    }

    /// Adds `entry` as the latest. If an earlier entry has the same scope, `entry` replaces it, but the offset and the floor
    /// never decrease.
    pub(crate) fn put(&mut self, mut entry: Entry) {
        if let Some(at) = self.moves.iter().position(|earlier| earlier.scope == entry.scope) {
            let Entry { offset, floor, .. } = self.moves.remove(at);
            (entry.previous, entry.offset, entry.floor) =
                (offset, entry.offset.max(offset), entry.floor.max(floor));
        }
        // In format 1, each route has only one entry that is not superseded.
        for earlier in self.moves.iter_mut().filter(|earlier| earlier.scope.is_route_of(&entry.scope)) {
            (earlier.was, earlier.state) = (earlier.status(), State::Superseded);
        }
        self.moves.push(entry);
    }

    /// The latest entry for this name.
    pub(crate) fn latest(&self, name: &Name) -> Option<&Entry> {
        self.matching(name).next_back()
    }

    /// The latest entry whose pattern covers the whole scope.
    pub(crate) fn entry(&self, scope: &Scope) -> Option<&Entry> {
        self.overlapping(scope).rfind(|entry| entry.scope.covers(scope))
    }

    pub(crate) fn mentions(&self, scope: &Scope) -> bool {
        self.overlapping(scope).next().is_some()
    }

    /// Whether a move of this name has ever involved this engine.
    pub(crate) fn has_moved(&self, name: &Name) -> bool {
        self.latest(name).is_some()
    }

    /// The offset and the floor that apply to this name now: the highest of each among all matching entries.
    pub(crate) fn shift(&self, name: &Name) -> Shift {
        self.matching(name).fold(Shift::default(), |shift, entry| Shift {
            offset: shift.offset.max(entry.offset),
            floor: shift.floor.max(entry.floor),
        })
    }

    /// Whether an offset may have to be added to the tokens of some name in this scope.
    pub(crate) fn shifts(&self, scope: &Scope) -> bool {
        self.overlapping(scope).any(|entry| entry.offset > 0)
    }

    pub(crate) fn matching(&self, name: &Name) -> impl DoubleEndedIterator<Item = &Entry> {
        self.moves.iter().filter(|entry| entry.scope.matches(name))
    }

    pub(crate) fn overlapping(&self, scope: &Scope) -> impl DoubleEndedIterator<Item = &Entry> {
        self.moves.iter().filter(|entry| entry.scope.overlaps(scope))
    }
}

impl Shift {
    pub(crate) fn token(self, raw: Token) -> Result<Token> {
        let shifted = raw.get().saturating_add(self.offset);
        Token::new(shifted).filter(|_| shifted > self.floor).ok_or_else(|| {
            let message = if shifted > self.floor {
                "the engine's token plus the offset of a moved route exceeds 2^53; move the route to a new lock name and fence"
            } else {
                "the engine's token is lower than when this route moved to it; restore its data and check its clock"
            };
            Error::new(ErrorKind::Corrupt, "lock", message).with_outcome(Outcome::Applied)
        })
    }

    pub(crate) fn standing(self, standing: Standing) -> Result<Standing> {
        match standing {
            Standing::Held { token, ttl } => Ok(Standing::Held { token: self.token(token)?, ttl }),
            other => Ok(other),
        }
    }

    pub(crate) fn queue(self, queue: &mut QueueView) {
        queue.claims.iter_mut().for_each(|claim| tag::resolve(claim, self.offset));
    }
}
