//! Checks that an engine's answers for one lock are linearizable with respect to the ledger's queue.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_core::engine::{ClaimView, QueueView};
use leasehold_core::ledger::{Entry, Queue};
use leasehold_core::{Claim, ClaimId, Mint, Moment, Name, Standing, Token};

use super::operation::{Item, Operation, Subject};

/// In which details an engine may differ from the ledger. The numbers of its tokens always may.
#[derive(Clone, Copy)]
pub(super) struct Tolerance {
    /// The rules of the coarse profiles apply: times are compared to 10 s, a batch may be reordered, and a lock may be handed off
    /// locally.
    pub(super) coarse: bool,
    /// How much longer than the ledger it may keep a claim.
    pub(super) slack: Duration,
    /// It may tell a waiter to poll before any claim ahead can expire.
    pub(super) polls_early: bool,
    /// It is a majority of servers. Only the tokens of conflicting holds rise, and a listing may lag behind.
    pub(super) majority: bool,
}

impl Tolerance {
    fn same_span(self, ledger: Duration, engine: Duration) -> bool {
        if self.coarse {
            return ledger.as_secs() / 10 == engine.as_secs() / 10;
        }
        (ledger..=ledger + self.slack).contains(&engine)
    }

    fn polls_in_time(self, ledger: Duration, engine: Duration) -> bool {
        self.coarse
            || self.same_span(ledger, engine)
            || self.polls_early && !engine.is_zero() && engine < ledger
    }

    fn same_claim(self, ledger: &ClaimView, engine: &ClaimView) -> bool {
        // In a majority, the next claim is listed as held only after it has asked the other servers.
        let held =
            ledger.token.is_some() == engine.token.is_some() || self.majority && engine.token.is_none();
        held && (ledger.id, ledger.weight, ledger.revoked) == (engine.id, engine.weight, engine.revoked)
            && ledger.meta == engine.meta
            && (self.coarse || ledger.age == engine.age)
            && self.same_span(ledger.ttl_left, engine.ttl_left)
    }
}

/// The id of a claim. `scope` makes it unique beyond its lock.
pub(super) fn claim_id(number: u32, scope: u64) -> ClaimId {
    ClaimId(u128::from(number) << 96 | u128::from(scope))
}

/// The number of the claim with this id.
pub(super) fn number(id: ClaimId) -> u32 {
    (id.0 >> 96) as u32
}

/// An item that the engine has answered.
pub(super) struct Answered<'a> {
    /// The index of its request in the step.
    pub(super) caller: usize,
    pub(super) operation: Operation,
    pub(super) item: &'a (Item, Claim),
    pub(super) answer: &'a Standing,
}

/// A state of the ledger that explains all answers so far.
#[derive(Clone)]
struct State {
    queue: Queue,
    mint: Mint,
    /// Maps the ledger's token of a hold to the token that the engine has reported for it, and to its weight.
    tokens: BTreeMap<Token, (Token, u32)>,
    /// Claims that the engine has reported as held and that still wait in the ledger.
    early: Vec<(ClaimId, Token)>,
    handoffs: usize,
}

impl State {
    /// The state after an item, or `None` if the ledger's answer contradicts the engine's. The waiters among `racing`
    /// may be missing from its position.
    fn after(
        mut self,
        now: Moment,
        answered: &Answered<'_>,
        racing: &[ClaimId],
        tolerance: Tolerance,
    ) -> Option<Self> {
        let Answered { operation, item, answer, .. } = *answered;
        let mut granted = Vec::new();
        let expected = operation.apply(item, now, &mut self.queue, &mut self.mint, &mut granted);
        self.handoffs += granted.len();
        for grant in granted {
            let reported: Vec<_> = self.early.extract_if(.., |(id, _)| *id == grant.id).collect();
            reported.into_iter().try_for_each(|(_, token)| self.record(grant.token, token, tolerance))?;
        }
        let before = self.queue.entries().take_while(|entry| entry.id != item.1.id);
        let uncounted =
            before.filter(|entry| entry.token.is_none() && racing.contains(&entry.id)).count() as u32;
        match (&expected, answer) {
            (Standing::Held { token, ttl }, Standing::Held { token: reported, ttl: got }) if ttl == got => {
                self.record(*token, *reported, tolerance)?;
            }
            (
                Standing::Queued { ahead, ttl, look_again },
                Standing::Queued { ahead: behind, ttl: got, look_again: poll },
            ) if (*behind..=behind + uncounted).contains(ahead)
                && ttl == got
                && tolerance.polls_in_time(*look_again, *poll) => {}
            // A local handoff: the server renewed a waiter, and the engine knows that its predecessor is being released. The hold
            // has a waiter's TTL, and the ledger must grant it later in the same step.
            (Standing::Queued { ttl, .. }, Standing::Held { token, ttl: got })
                if tolerance.coarse && ttl == got =>
            {
                self.early.push((item.1.id, *token));
            }
            _ if expected == *answer => {}
            _ => return None,
        }
        Some(self)
    }

    /// The state after a listing, or `None` if that contradicts the ledger.
    fn showing(
        mut self,
        now: Moment,
        name: &Name,
        shown: Option<&QueueView>,
        tolerance: Tolerance,
    ) -> Option<Self> {
        let expected = self.queue.view(now, name);
        let ledger = expected.as_ref().map_or(&[][..], |queue| &queue.claims);
        let mut engine: Vec<&ClaimView> = shown.iter().flat_map(|queue| &queue.claims).collect();
        if tolerance.majority {
            // A leave is confirmed by a majority, and the other servers may list its claim for a moment longer.
            engine.retain(|claim| claim.token.is_some() || ledger.iter().any(|live| live.id == claim.id));
        }
        let shown = shown.filter(|_| !tolerance.majority || !engine.is_empty());
        let same = expected.as_ref().map(|queue| queue.capacity) == shown.map(|queue| queue.capacity)
            && ledger.len() == engine.len()
            && ledger.iter().zip(&engine).all(|(ledger, engine)| tolerance.same_claim(ledger, engine));
        same.then_some(())?;
        if !tolerance.coarse {
            let mut holds =
                ledger.iter().zip(engine).filter_map(|(ledger, engine)| ledger.token.zip(engine.token));
            holds.try_for_each(|(hold, reported)| self.record(hold, reported, tolerance))?;
        }
        Some(self)
    }

    /// Records the engine's token for a hold. Fails if the hold had another token, or if tokens do not rise in hold order.
    fn record(&mut self, hold: Token, reported: Token, tolerance: Tolerance) -> Option<()> {
        let &Entry { weight, capacity, .. } = self.queue.entries().find(|entry| entry.token == Some(hold))?;
        self.tokens.entry(hold).or_insert((reported, weight));
        let in_order = |(other, (token, other_weight)): (&Token, &(Token, u32))| {
            let conflicts =
                *other == hold || u64::from(weight) + u64::from(*other_weight) > u64::from(capacity);
            hold.cmp(other) == reported.cmp(token) || tolerance.majority && !conflicts
        };
        self.tokens.iter().all(in_order).then_some(())
    }

    /// Whether both states answer all future requests alike. The numbers of the ledger's own tokens do not matter.
    fn is_equivalent(&self, other: &Self) -> bool {
        fn entries(state: &State) -> impl Iterator<Item = (Entry, Option<Option<&(Token, u32)>>)> {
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

/// A queue as a failure prints it, with a line for each claim.
fn describe(queue: Option<&QueueView>) -> String {
    let Some(QueueView { capacity, claims, .. }) = queue else { return " no queue".to_owned() };
    let line =
        |ClaimView { id, weight, token, age, ttl_left, revoked, minimum_hold, meta, .. }: &ClaimView| {
            let number = number(*id);
            format!(
                "\n  claim {number}: {weight} of {capacity}, {token:?}, age {age:?}, {ttl_left:?} left, revoked {revoked}, minimum hold {minimum_hold}, {meta:?}"
            )
        };
    claims.iter().map(line).collect()
}

/// The ledger's view of one lock.
pub(super) struct Oracle {
    pub(super) name: Name,
    tolerance: Tolerance,
    /// Never empty. It has several states if concurrent requests have more than one legal order with different results.
    states: Vec<State>,
}

impl Oracle {
    pub(super) fn new(name: Name, tolerance: Tolerance) -> Self {
        let (queue, mint) = (Queue::default(), Mint::above(0));
        let state = State { queue, mint, tokens: BTreeMap::new(), early: Vec::new(), handoffs: 0 };
        Self { name, tolerance, states: vec![state] }
    }

    pub(super) fn is_ambiguous(&self) -> bool {
        self.states.len() > 1
    }

    /// The live claims, in queue order.
    pub(super) fn live(&self, now: Moment) -> impl Iterator<Item = &Entry> {
        self.states[0].queue.entries().filter(move |entry| entry.deadline > now)
    }

    /// How many holds the engine has reported, and how many waiters have become holders.
    pub(super) fn coverage(&self) -> (usize, usize) {
        (self.states[0].tokens.len(), self.states[0].handoffs)
    }

    /// Checks the answers of one step by a breadth-first search over the legal orders of its items.
    pub(super) fn check_answers(&mut self, now: Moment, items: &[Answered<'_>]) -> Result<(), String> {
        if items.is_empty() {
            return Ok(());
        }
        let preceding = self.preceding(now, items);
        let racing: Vec<_> = items.iter().map(|item| self.racing(now, items, item.caller)).collect();
        // The key is the set of items that have been applied.
        let mut frontier = BTreeMap::from([(0_u64, self.states.clone())]);
        for _ in items {
            for (applied, states) in std::mem::take(&mut frontier) {
                for (at, (item, &preceding)) in items.iter().zip(&preceding).enumerate() {
                    if applied & 1 << at == 0 && applied & preceding == preceding {
                        for next in states
                            .iter()
                            .filter_map(|state| state.clone().after(now, item, &racing[at], self.tolerance))
                        {
                            insert_distinct(frontier.entry(applied | 1 << at).or_default(), next);
                        }
                    }
                }
            }
        }
        let states: Vec<_> =
            frontier.into_values().flatten().filter(|state| state.early.is_empty()).collect();
        if states.is_empty() {
            let State { mut queue, mut mint, .. } = self.states[0].clone();
            let answer =
                |it: &Answered<'_>| it.operation.apply(it.item, now, &mut queue, &mut mint, &mut Vec::new());
            let answers: Vec<_> = items.iter().map(answer).collect();
            return Err(format!(
                "no order of the last step gives these answers, with rising tokens. In the printed order, the ledger answers \
                 {answers:?}. Before the step, it had{}",
                self.queues(now)
            ));
        }
        self.states = states;
        Ok(())
    }

    /// The claims that other callers add or end in this step.
    fn racing(&self, now: Moment, items: &[Answered<'_>], caller: usize) -> Vec<ClaimId> {
        let changes_queue = |other: &&Answered<'_>| match other.operation.subject() {
            Subject::Arriving => self.live(now).all(|entry| entry.id != other.item.1.id),
            Subject::Leaving => true,
            Subject::Trying | Subject::Known => false,
        };
        items
            .iter()
            .filter(|other| other.caller != caller)
            .filter(changes_queue)
            .map(|other| other.item.1.id)
            .collect()
    }

    /// For each item, the items that must be applied before it, as a bit mask of indexes.
    ///
    /// A batch is applied in order, except in the coarse profiles. There, new claims must join in order, and the items for one claim
    /// must stay in order. Renewals and leaves of different claims may be applied in any order, because the SQL engines merge them
    /// into one statement. For example, if one batch releases a holder and then a waiter with an at-least hold, they remove that
    /// waiter without granting it first.
    fn preceding(&self, now: Moment, items: &[Answered<'_>]) -> Vec<u64> {
        let id = |at: usize| items[at].item.1.id;
        let arrives =
            |at: usize| matches!(items[at].operation.subject(), Subject::Arriving | Subject::Trying);
        let is_new = |at: usize| {
            arrives(at)
                && self.live(now).all(|entry| entry.id != id(at))
                && (0..at).all(|earlier| !arrives(earlier) || id(earlier) != id(at))
        };
        let precedes = |earlier: usize, at: usize| {
            items[earlier].caller == items[at].caller
                && (!self.tolerance.coarse || id(earlier) == id(at) || is_new(earlier) && is_new(at))
        };
        let mask = |at: usize| {
            (0..at).filter(|&earlier| precedes(earlier, at)).map(|earlier| 1 << earlier).sum::<u64>()
        };
        (0..items.len()).map(mask).collect()
    }

    /// Checks the lock's queue in a listing.
    pub(super) fn check_listing(&mut self, now: Moment, queues: &[QueueView]) -> Result<(), String> {
        let shown = queues.iter().find(|queue| queue.name == self.name);
        let showing = |state: &State| state.clone().showing(now, &self.name, shown, self.tolerance);
        let states: Vec<_> = self.states.iter().filter_map(showing).collect();
        if states.is_empty() {
            return Err(format!(
                "the engine lists{}\nbut the ledger has{}",
                describe(shown),
                self.queues(now)
            ));
        }
        self.states = states;
        Ok(())
    }

    /// The possible queues, as a failure prints them.
    fn queues(&self, now: Moment) -> String {
        let queue = |state: &State| describe(state.queue.view(now, &self.name).as_ref());
        self.states.iter().map(queue).collect::<Vec<_>>().join("\nor")
    }
}
