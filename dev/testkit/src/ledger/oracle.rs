//! Checks that an engine's answers for one resource are linearizable with respect to the ledger's queue.

use std::collections::BTreeMap;
use std::fmt;

use leasehold_core::engine::QueueView;
use leasehold_core::ledger::{Entry, Queue};
use leasehold_core::{Claim, ClaimId, Leave, Mint, Moment, Name, Page, Refresh, Standing, Token};

/// How many lines of history a failure prints.
const HISTORY_SHOWN: usize = 60;

/// One item of a request.
pub(super) enum Item {
    Join(Claim),
    Refresh(Refresh),
    Leave(Leave),
}

impl Item {
    fn claim(&self) -> (&Name, ClaimId) {
        match self {
            Self::Join(claim) => (&claim.name, claim.id),
            Self::Refresh(Refresh { claim, .. }) | Self::Leave(Leave { claim, .. }) => {
                (&claim.name, claim.id)
            }
        }
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Join(Claim { id, weight, capacity, ttl, at_least, .. }) => {
                write!(f, "join {id:?} ({weight} of {capacity}, ttl {ttl:?}, at least {at_least:?})")
            }
            Self::Refresh(Refresh { claim, ttl, .. }) => write!(f, "refresh {:?} (ttl {ttl:?})", claim.id),
            Self::Leave(Leave { claim, manner }) => write!(f, "{manner:?} {:?}", claim.id),
        }
    }
}

/// A completed request: its items in order, each with the engine's answer. A leave is answered with `Gone`.
pub(super) struct Call {
    pub(super) engine: usize,
    pub(super) items: Vec<(Item, Standing)>,
}

/// A state of the ledger that explains all answers so far.
#[derive(Clone)]
struct State {
    queue: Queue,
    mint: Mint,
    /// Maps the ledger's tokens to the tokens that the engine has reported for the same holds.
    tokens: BTreeMap<Token, Token>,
    /// Claims that the engine has reported as held and that still wait in the ledger.
    early: Vec<(ClaimId, Token)>,
    handoffs: usize,
}

impl State {
    /// The state after `item`, or `None` if the ledger's answer contradicts the engine's.
    fn after(&self, now: Moment, item: &Item, answer: &Standing) -> Option<Self> {
        let (mut next, mut granted) = (self.clone(), Vec::new());
        let Self { queue, mint, .. } = &mut next;
        let expected = match item {
            Item::Join(claim) => queue.join(now, claim, mint, &mut granted),
            Item::Refresh(ask) => queue.refresh(now, ask.claim.id, (ask.ttl, ask.raise), mint, &mut granted),
            Item::Leave(ask) => {
                queue.leave(now, ask.claim.id, ask.manner, mint, &mut granted);
                Standing::Gone
            }
        };
        next.handoffs += granted.len();
        for grant in granted {
            let reported: Vec<_> = next.early.extract_if(.., |(id, _)| *id == grant.id).collect();
            reported.into_iter().try_for_each(|(_, token)| next.record(grant.token, token))?;
        }
        match (&expected, answer) {
            (Standing::Held { token, ttl }, Standing::Held { token: reported, ttl: got }) if ttl == got => {
                next.record(*token, *reported)?;
            }
            (Standing::Queued { ahead, ttl, .. }, Standing::Queued { ahead: behind, ttl: got, .. })
                if (ahead, ttl) == (behind, got) => {}
            // A local handoff: the server renewed a waiter, and the engine knows that its predecessor is being released. The hold
            // has a waiter's TTL, and the ledger must grant it later in the same step.
            (Standing::Queued { ttl, .. }, Standing::Held { token, ttl: got }) if ttl == got => {
                next.early.push((item.claim().1, *token));
            }
            _ if expected == *answer => {}
            _ => return None,
        }
        Some(next)
    }

    /// Records the engine's token for a hold. Fails if the hold had another token, or if tokens do not rise in hold order.
    fn record(&mut self, hold: Token, reported: Token) -> Option<()> {
        let same = *self.tokens.entry(hold).or_insert(reported) == reported;
        (same && self.tokens.values().is_sorted_by(|a, b| a < b)).then_some(())
    }

    /// Whether both states answer all future requests alike. The numbers of the ledger's own tokens do not matter.
    fn is_equivalent(&self, other: &Self) -> bool {
        fn entries(state: &State) -> impl Iterator<Item = (Entry, Option<Option<&Token>>)> {
            let reported = |entry: &Entry| entry.token.map(|token| state.tokens.get(&token));
            state.queue.entries().map(move |entry| (Entry { token: None, ..entry.clone() }, reported(entry)))
        }
        self.early == other.early && entries(self).eq(entries(other))
    }
}

fn insert_distinct(states: &mut Vec<State>, state: State) {
    if !states.iter().any(|known| known.is_equivalent(&state)) {
        states.push(state);
    }
}

/// A queue without the details in which an engine may differ from the ledger: token numbers and exact times.
fn describe(queue: Option<&QueueView>) -> Vec<String> {
    let Some(QueueView { capacity, claims, .. }) = queue else { return Vec::new() };
    let claims = claims.iter().map(|claim| {
        let (id, weight, held, revoked) = (claim.id, claim.weight, claim.token.is_some(), claim.revoked);
        let left = claim.ttl_left.as_secs() / 10 * 10 + 5;
        format!("{id:?} takes {weight} of {capacity} for about {left} s, held {held}, revoked {revoked}")
    });
    claims.collect()
}

/// The ledger's view of one resource.
pub(super) struct Oracle {
    name: Name,
    /// Never empty. It has several states if concurrent requests have more than one legal order with different results.
    states: Vec<State>,
    history: Vec<String>,
}

impl Oracle {
    pub(super) fn new(name: Name) -> Self {
        let (queue, mint) = (Queue::default(), Mint::above(0));
        let state = State { queue, mint, tokens: BTreeMap::new(), early: Vec::new(), handoffs: 0 };
        Self { name, states: vec![state], history: Vec::new() }
    }

    pub(super) fn is_ambiguous(&self) -> bool {
        self.states.len() > 1
    }

    /// The live claims, in queue order.
    pub(super) fn live(&self, now: Moment) -> Vec<&Entry> {
        self.states[0].queue.entries().filter(|entry| entry.deadline > now).collect()
    }

    /// How many holds the engine has reported, and how many waiters have become holders.
    pub(super) fn coverage(&self) -> (usize, usize) {
        (self.states[0].tokens.len(), self.states[0].handoffs)
    }

    /// Checks the answers to concurrent calls by a breadth-first search over the legal orders of their items.
    ///
    /// Within a call, new claims must join in order, and the items for one claim must stay in order. Renewals and leaves of
    /// different claims may be applied in any order, because the SQL engines merge them into one statement. For example, if one
    /// batch releases a holder and then a waiter with an at-least hold, they remove that waiter without granting it first.
    pub(super) fn check_calls(&mut self, now: Moment, calls: &[Call]) {
        let mut known: Vec<ClaimId> = self.live(now).iter().map(|entry| entry.id).collect();
        // Each item with its answer and with the set of items that must precede it, as a bit mask of indexes.
        let mut pending: Vec<(&Item, &Standing, u64)> = Vec::new();
        let mut lines = vec![format!("at {now:?}:")];
        for (caller, Call { engine, items }) in calls.iter().enumerate() {
            let (first, mut arrivals) = (pending.len(), 0);
            for (item, answer) in items.iter().filter(|(item, _)| *item.claim().0 == self.name) {
                let same_claim = (first..pending.len()).filter(|&at| pending[at].0.claim() == item.claim());
                let mut preceding = same_claim.fold(0, |mask, at| mask | 1 << at);
                if matches!(item, Item::Join(_)) && !known.contains(&item.claim().1) {
                    known.push(item.claim().1);
                    preceding |= arrivals;
                    arrivals |= 1 << pending.len();
                }
                pending.push((item, answer, preceding));
                lines.push(format!(
                    "  caller {caller}, engine {engine}, batch of {}: {item} -> {answer:?}",
                    items.len()
                ));
            }
        }
        if pending.is_empty() {
            return;
        }
        self.history.append(&mut lines);
        // The key is the set of items that have been applied.
        let mut frontier = BTreeMap::from([(0_u64, self.states.clone())]);
        for _ in &pending {
            for (applied, states) in std::mem::take(&mut frontier) {
                for (at, &(item, answer, preceding)) in pending.iter().enumerate() {
                    if applied & 1 << at == 0 && applied & preceding == preceding {
                        for next in states.iter().filter_map(|state| state.after(now, item, answer)) {
                            insert_distinct(frontier.entry(applied | 1 << at).or_default(), next);
                        }
                    }
                }
            }
        }
        let states = frontier.into_values().flatten().filter(|state| state.early.is_empty()).collect();
        self.narrow_to(states, now, "no order of the last step gives these answers, with rising tokens");
    }

    /// Checks the resource's queue in a page from `inspect`.
    pub(super) fn check_page(&mut self, now: Moment, page: &Page) {
        let shown = describe(page.queues.iter().find(|queue| queue.name == self.name));
        let matches = |state: &&State| describe(state.queue.view(now, &self.name).as_ref()) == shown;
        let states = self.states.iter().filter(matches).cloned().collect();
        self.narrow_to(states, now, &format!("at {now:?} the engine shows {shown:#?}"));
    }

    /// Continues with the states that are still possible, or panics with `problem` if there are none.
    fn narrow_to(&mut self, states: Vec<State>, now: Moment, problem: &str) {
        if states.is_empty() {
            let history = self.history[self.history.len().saturating_sub(HISTORY_SHOWN)..].join("\n");
            let queue = |state: &State| describe(state.queue.view(now, &self.name).as_ref());
            let queues: Vec<_> = self.states.iter().map(queue).collect();
            panic!(
                "`{}`:\n{history}\n{problem}\nbefore this check, the ledger had one of {queues:#?}",
                self.name
            );
        }
        self.states = states;
    }
}
