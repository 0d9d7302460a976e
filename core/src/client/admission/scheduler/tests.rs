//! The scheduler's transitions. Each row starts with the whole first budget in flight as joins.

use super::Kind::{Contended, Join, Leave, Refresh, Renewal};
use super::*;
use crate::client::admission::budget::BUDGET_FIRST;
use Step::*;

/// An input, or an expected output. A request is named by a letter.
#[derive(Clone, Copy, Debug)]
enum Step {
    Submit(Kind, &'static str),
    /// Submits joins of one lock.
    SubmitInOrder(&'static str),
    Cancel(char),
    /// This many milliseconds pass.
    Tick(u64),
    /// This many of the oldest requests in flight are answered.
    Answer(usize),
    /// The same, but they fail, which leaves the budget as it is.
    Fail(usize),
    /// A caller gives up that was held back for this many milliseconds.
    GiveUp(u64),
    /// This many give up, which starts the pacing.
    Overload(usize),
    /// The engine queues this many claims of the lock of `SubmitInOrder`.
    Waiters(usize),
    /// One of them is granted.
    Grant,
    /// The engine has cheap waiters.
    CheapWaiters,
    /// Whether a caller may send its own request, which it then does.
    Admits(Kind, bool),
    /// The batches that are sent now. A question mark follows a join that must not queue.
    Sends(&'static str),
    BudgetIs(usize),
}

#[rustfmt::skip]
const TABLE: &[(&str, &[Step])] = &[
    ("a full budget holds back only joins",
     &[Admits(Join, false), Admits(Leave, true), Admits(Renewal, true), Admits(Refresh, true)]),
    ("the end of a request makes room for the oldest join",
     &[Submit(Join, "ab"), Sends(""), Fail(1), Admits(Join, false), Sends("a"), Fail(1), Sends("b")]),
    ("renewals and leaves come first, in batches, and use up the room of joins",
     &[Submit(Join, "a"), Submit(Leave, "bc"), Submit(Renewal, "de"), Fail(4), Sends("de bc"), Fail(1), Sends("a")]),
    ("a cancelled join is never sent",
     &[Submit(Join, "ab"), Cancel('a'), Fail(2), Sends("b"), Admits(Join, true)]),
    ("a lock that may be free comes before a taken one, which still gets a turn",
     &[Submit(Contended, "abc"), Submit(Join, "de"), Fail(2), Sends("d e a")]),
    ("one lock has one batch in flight",
     &[Fail(64), SubmitInOrder("ab"), Sends("ab"), SubmitInOrder("cd"), Submit(Join, "e"), Sends("e"), Fail(1), Sends("cd")]),
    ("the newest caller gets every fourth turn",
     &[Submit(Join, "abcdefghij"), Fail(9), Sends("a b c j d e f i g")]),
    ("after a caller has given up, recent joins come first and the oldest gets every eighth turn",
     &[Submit(Join, "ab"), Tick(60), Submit(Join, "cdefghij"), GiveUp(60), Fail(9), Sends("c d e f g h i a j")]),
    ("giving up is no sign of overload while there is room",
     &[Fail(2), Submit(Join, "a"), Tick(60), Submit(Join, "b"), GiveUp(60), Sends("a b")]),
    ("shedding ends",
     &[GiveUp(60), Fail(64), Submit(Join, "a"), Tick(1000), Submit(Join, "b"), Sends("a b")]),
    ("waiters count only under overload, and then turn joins into tries",
     &[Waiters(64), Submit(Join, "ab"), Fail(1), Sends("a"), GiveUp(60), Fail(1), Sends("b?")]),
    ("a late refresh does that too, for a waiter's TTL",
     &[Waiters(64), Fail(64), Submit(Refresh, "a"), Tick(900), Submit(Join, "b"), Sends("a b?"), Fail(2),
       Tick(5000), Submit(Join, "c"), Sends("c")]),
    ("after many have given up, joins are tries; those for a contended lock wait for a grant or a pause, and others do not",
     &[Overload(100), Fail(64), Waiters(1), SubmitInOrder("a"), Sends("a?"), Waiters(4), SubmitInOrder("b"), Sends(""), Admits(Join, true),
       Grant, Sends("b?"), Waiters(1), SubmitInOrder("c"), Sends(""), Tick(40), Sends("c?")]),
    ("four stored claims make up for one that was found taken",
     &[Overload(100), Fail(59), Waiters(1), SubmitInOrder("a"), Sends("a?"), Waiters(4), SubmitInOrder("b"), Answer(3), Sends(""),
       Answer(2), Sends("b?")]),
    ("where waiters are cheap, joins queue until the waiters fill the budget",
     &[CheapWaiters, Overload(100), Fail(64), Submit(Join, "a"), Sends("a"), Waiters(64), Submit(Join, "b"), Sends("b?")]),
    ("joins of free locks keep half of the budget",
     &[Fail(33), Submit(Leave, "abcdefghijklmnopqrstuvwxyzABCDEFGH"), Submit(Join, "12"), Sends("abcdefghijklmnopqrstuvwxyzABCDEFGH 1")]),
    ("a round of timely answers triples the budget",
     &[Tick(1), Answer(64), BudgetIs(192)]),
    ("if only the later requests are slow, it falls to half of what was in flight",
     &[Tick(1), Answer(21), Tick(50), Answer(43), BudgetIs(24)]),
    ("requests that are stuck while others are answered stop counting",
     &[Tick(1), Answer(1), Admits(Join, true), Admits(Join, true), Admits(Join, true), Submit(Join, "a"), Tick(98), Sends(""), Tick(1), Sends("a"), BudgetIs(66)]),
    ("if none is answered, they also halve the budget",
     &[Submit(Join, "a"), Tick(100), Sends("a"), BudgetIs(32)]),
];

#[test]
fn transitions() {
    for (title, steps) in TABLE {
        let (mut scheduler, mut now, mut keys) = (
            Scheduler::new(&EngineInfo { batch_max: 128, ..EngineInfo::least("test") }, None),
            Moment::BOOT + 2 * RECENT,
            HashMap::new(),
        );
        let mut flights: VecDeque<_> =
            (0..BUDGET_FIRST).map(|_| scheduler.admit(Join, 1, None, now).unwrap()).collect();
        for &step in *steps {
            match step {
                Submit(kind, all) => {
                    keys.extend(all.chars().map(|one| (one, scheduler.submit(kind, 1, None, one, now))))
                }
                SubmitInOrder(all) => {
                    for one in all.chars() {
                        scheduler.submit(Join, 1, Some((Name::new("m").unwrap(), Order::Exact)), one, now);
                    }
                }
                Cancel(one) => assert_eq!(scheduler.cancel(keys[&one]), Some(one)),
                Tick(millis) => now = now + Duration::from_millis(millis),
                Answer(count) => {
                    flights.drain(..count).for_each(|flight| scheduler.finish(flight, Ending::Granted, now))
                }
                Fail(count) => flights
                    .drain(..count)
                    .for_each(|flight| scheduler.finish(flight, Ending::Unanswered, now)),
                GiveUp(millis) => scheduler.gave_up(Duration::from_millis(millis), now),
                Overload(count) => (0..count).for_each(|_| scheduler.gave_up(2 * RECENT, now)),
                Waiters(count) => {
                    (0..count).for_each(|_| scheduler.found_taken(&Name::new("m").unwrap(), true, now))
                }
                CheapWaiters => scheduler.cheap_waiters = true,
                Grant => scheduler.left_queue(true, now),
                Admits(kind, expected) => {
                    let flight = scheduler.admit(kind, 1, None, now);
                    assert_eq!(flight.is_some(), expected, "{title}: {step:?}");
                    flights.extend(flight);
                }
                Sends(expected) => {
                    let mut batches = Vec::new();
                    while let Ok((flight, mut batch)) = scheduler.next(now) {
                        batch.extend((flight.must_not_queue && flight.key.kind.is_join()).then_some('?'));
                        batches.push(String::from_iter(batch));
                        flights.push_back(flight);
                    }
                    assert_eq!(batches.join(" "), expected, "{title}");
                }
                BudgetIs(size) => assert_eq!(scheduler.budget.size(), size, "{title}"),
            }
        }
        scheduler.cancel_from(Renewal);
        flights.into_iter().for_each(|flight| scheduler.finish(flight, Ending::Unanswered, now));
        assert!(
            scheduler.locks.is_empty() && scheduler.flights.is_empty() && !scheduler.has_ready(),
            "{title}"
        );
        assert_eq!(scheduler.in_flight, [0; KINDS.len()], "{title}");
    }
}

/// The sizes of a budget that is always full, after each round trip. `latency` is that of the nth request of a round.
fn sizes(size_min: usize, rounds: usize, latency: fn(u64) -> u64) -> Vec<usize> {
    let (mut budget, mut at) = (Budget::new(size_min), Moment::BOOT);
    let sent = |at, in_flight, is_light| Sent { at, claims: 1, in_flight, is_light };
    budget.record_latency(sent(at, 1, true), 0, at + Duration::from_millis(1));
    let round = |_| {
        let (size, began) = (budget.size(), at);
        for nth in 1..=size {
            at = began + Duration::from_millis(latency(nth as u64));
            budget.record_latency(sent(began, nth, false), nth, at);
        }
        budget.size()
    };
    (0..rounds).map(round).collect()
}

#[test]
fn a_fast_first_answer_does_not_throttle_a_slow_link() {
    assert!(sizes(0, 3, |_| 40)[2] > 4 * BUDGET_FIRST);
    assert!(sizes(0, 3, |_| 400)[2] > 4 * BUDGET_FIRST);
}

#[test]
fn a_queue_shrinks_the_budget_but_not_below_the_floor() {
    assert!(sizes(0, 10, |nth| 2 * nth).into_iter().min() < Some(BUDGET_FIRST));
    assert_eq!(sizes(300, 10, |nth| 2 * nth).into_iter().min(), Some(300));
}
