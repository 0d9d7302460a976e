//! What an engine stores about the routes that have moved to or from it. The crate's documentation has the format.

use leasehold_core::engine::{QueueView, SETTING_BYTES_MAX};
use leasehold_core::{Error, ErrorKind, Name, Outcome, Pattern, Result, Standing, Token};
use serde::{Deserialize, Serialize};

use crate::identity::Identity;
use crate::moving::{Plan, Scope, names};
use crate::stored::StoredPattern;
use crate::tier::Tier;

const FORMAT: u32 = 1;

/// The pattern of the entry that holds the engine's identity. The first release drops unknown fields when it changes a record, but
/// keeps and ignores a superseded entry.
const IDENTITY: &str = "leasehold#leasehold-identity";

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    format: u32,
    version: u64,
    #[serde(skip)]
    pub(crate) identity: Option<Identity>,
    moves: Vec<Entry>,
}

/// The latest move of one [`Scope`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pattern: StoredPattern,
    except: Vec<StoredPattern>,
    region: Option<String>,
    pub(crate) from: Vec<String>,
    pub(crate) to: Vec<String>,
    pub(crate) state: State,
    pub(crate) offset: u64,
    previous: u64,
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
    /// A later move has the same pattern, but other names. This entry only keeps its names' offset.
    Superseded,
}

/// How the tokens of one name differ from its engine's.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Shift {
    pub(crate) offset: u64,
    floor: u64,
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
        let holder = record.moves.iter().position(|entry| entry.pattern.as_str() == IDENTITY);
        record.identity = holder.and_then(|at| record.moves.remove(at).to.pop()).map(Identity);
        Ok(record)
    }

    /// The stored form of the next version. Versions follow the clock, so that they still rise after the record was lost.
    pub(crate) fn into_next_text(mut self, wall_micros: u64) -> Result<String> {
        self.version = self.version.saturating_add(1).max(wall_micros);
        if let Some(Identity(identity)) = self.identity.take() {
            let scope = Scope { pattern: Pattern::new(IDENTITY)?, except: Vec::new(), region: None };
            self.moves.insert(0, Entry { to: vec![identity], ..Entry::blank(&scope) });
        }
        serde_json::to_string(&self).ok().filter(|text| text.len() <= SETTING_BYTES_MAX).ok_or_else(|| {
            let message = format!(
                "the engine's stored moves would exceed {SETTING_BYTES_MAX} bytes; move to another lock space"
            );
            Error::new(ErrorKind::Refused, "move a route", message)
        })
    }

    /// Whether `other` is an earlier version of this record, or one that was begun after the engine had lost this one.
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

    pub(crate) fn entry(&self, scope: &Scope) -> Option<&Entry> {
        self.moves.iter().find(|entry| entry.has_scope(scope))
    }

    /// How far this move has got here; `None` if it has not begun.
    pub(crate) fn state(&self, plan: &Plan) -> Option<State> {
        self.entry(&plan.scope).filter(|entry| entry.is_of(plan)).map(|entry| entry.state)
    }

    /// The entry of this move. It replaces the entry of an earlier move, whose names keep their offset.
    pub(crate) fn begin(&mut self, plan: &Plan) -> &mut Entry {
        if let Some(at) = self.moves.iter().position(|entry| entry.is_of(plan)) {
            return &mut self.moves[at];
        }
        let Scope { pattern, except, region } = plan.scope.clone();
        let except: Vec<_> = except.into_iter().map(StoredPattern).collect();
        let (mut offset, mut floor) = (0, 0);
        if let Some(at) = self.moves.iter().position(|entry| entry.has_scope(&plan.scope)) {
            if self.moves[at].except == except {
                Entry { offset, floor, .. } = self.moves.remove(at);
            } else {
                self.moves[at].state = State::Superseded;
            }
        }
        let (pattern, from, to) = (StoredPattern(pattern), names(&plan.from), names(&plan.to));
        self.moves.push_mut(Entry {
            pattern,
            except,
            region,
            from,
            to,
            state: State::Pending,
            offset,
            previous: offset,
            floor,
        })
    }

    /// The shift of this name's tokens now.
    pub(crate) fn shift(&self, name: &Name) -> Shift {
        self.matching(name).fold(Shift::default(), |shift, entry| Shift {
            offset: shift.offset.max(entry.offset),
            floor: shift.floor.max(entry.floor),
        })
    }

    /// The shift of this name's tokens before the cut-over of `plan`.
    pub(crate) fn shift_before(&self, name: &Name, plan: &Plan) -> Shift {
        Shift { offset: offset_before(self.matching(name), plan), floor: 0 }
    }

    /// The highest offset that any name of `plan` had before its cut-over.
    pub(crate) fn highest_offset_before(&self, plan: &Plan) -> u64 {
        offset_before(self.overlapping(&plan.scope), plan)
    }

    /// Whether a name of this scope may have an offset.
    pub(crate) fn shifts(&self, scope: &Scope) -> bool {
        self.overlapping(scope).any(|entry| entry.offset > 0)
    }

    fn matching(&self, name: &Name) -> impl Iterator<Item = &Entry> {
        self.moves.iter().filter(|entry| entry.matches(name.primary()))
    }

    fn overlapping(&self, scope: &Scope) -> impl Iterator<Item = &Entry> {
        self.moves.iter().filter(|entry| entry.pattern.overlaps(&scope.pattern))
    }
}

fn offset_before<'a>(entries: impl Iterator<Item = &'a Entry>, plan: &Plan) -> u64 {
    entries.map(|entry| if entry.is_of(plan) { entry.previous } else { entry.offset }).max().unwrap_or(0)
}

impl Entry {
    /// An entry that has no effect.
    fn blank(scope: &Scope) -> Self {
        Self {
            pattern: StoredPattern(scope.pattern.clone()),
            except: scope.except.iter().cloned().map(StoredPattern).collect(),
            region: scope.region.clone(),
            from: Vec::new(),
            to: Vec::new(),
            state: State::Superseded,
            offset: 0,
            previous: 0,
            floor: 0,
        }
    }

    fn has_scope(&self, scope: &Scope) -> bool {
        self.state != State::Superseded && *self.pattern == scope.pattern && self.region == scope.region
    }

    fn is_of(&self, plan: &Plan) -> bool {
        let same = |names: &[String], tiers: &[Tier]| {
            names.iter().map(String::as_str).eq(tiers.iter().map(|tier| &**tier.name()))
        };
        self.has_scope(&plan.scope) && same(&self.from, &plan.from) && same(&self.to, &plan.to)
    }

    fn matches(&self, name: &str) -> bool {
        self.pattern.matches(name)
            && self.pattern.region(name) == self.region.as_deref()
            && !self.except.iter().any(|pattern| pattern.matches(name))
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
        for token in queue.claims.iter_mut().filter_map(|claim| claim.token.as_mut()) {
            *token = Token::new(token.get().saturating_add(self.offset)).unwrap_or(*token);
        }
    }
}
