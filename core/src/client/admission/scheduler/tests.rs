//! The scheduler's transitions. Each row starts with the whole first budget in flight as joins.

use super::Kind::{Contended, Join, Leave, Refresh, Renewal};
use super::*;
use Step::*;

/// An input, or an expected output. A request is named by a letter.
#[derive(Clone, Copy, Debug)]
enum Step {
    Submit(Kind, &'static str),
    /// Submits joins of one lock.
    SubmitInOrder(&'static str),
    Cancel(char),
    /// Callers send joins until there is no room.
    Fill,
    /// This many milliseconds pass.
    Tick(u64),
    /// This many of the oldest requests in flight are answered.
    Answer(usize),
    /// This many of the oldest requests in flight fail, which does not change the limits.
    Fail(usize),
    /// A caller gives up after being held back for this many milliseconds.
    GiveUp(u64),
    /// This many callers give up, which starts the pacing.
    Overload(usize),
    /// The engine queues this many claims of the lock of `SubmitInOrder`.
    Waiters(usize),
    /// One of those queued claims is granted.
    Grant,
    /// The engine has cheap waiters.
    CheapWaiters,
    /// Whether a caller may send its own request, which it then does.
    Admits(Kind, bool),
    /// The batches that are sent now. A question mark follows a join that must not queue.
    Sends(&'static str),
    /// This many calls for the lock of `SubmitInOrder` end, with a timeout of 300 ms, and with or without a grant.
    Calls(usize, bool),
    /// The limits for free and for taken locks.
    Limits(usize, usize),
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
    ("after a late refresh, too many waiters turn joins into tries, for a waiter's TTL",
     &[Waiters(64), Fail(64), Submit(Refresh, "a"), Tick(900), Submit(Join, "b"), Sends("a b?"), Fail(2),
       Tick(5000), Submit(Join, "c"), Sends("c")]),
    ("after many have given up, joins are tries; those for a contended lock wait for a grant or a pause, and others do not",
     &[Overload(100), Fail(64), Waiters(1), SubmitInOrder("a"), Sends("a?"), Waiters(4), SubmitInOrder("b"), Sends(""), Admits(Join, true),
       Grant, Sends("b?"), Waiters(1), SubmitInOrder("c"), Sends(""), Tick(40), Sends("c?")]),
    ("four stored claims make up for one that was found taken",
     &[Overload(100), Fail(59), Waiters(1), SubmitInOrder("a"), Sends("a?"), Waiters(4), SubmitInOrder("b"), Answer(3), Sends(""),
       Answer(2), Sends("b?")]),
    ("where waiters are cheap, joins still queue",
     &[CheapWaiters, Overload(100), Fail(64), Submit(Join, "a"), Sends("a")]),
    ("joins of free locks keep half of the budget",
     &[Fail(33), Submit(Leave, "abcdefghijklmnopqrstuvwxyzABCDEFGH"), Submit(Join, "12"), Sends("abcdefghijklmnopqrstuvwxyzABCDEFGH 1")]),
    ("timely answers raise the limits by two each, up to three times what was in flight",
     &[Tick(1), Answer(64), Limits(150, 150)]),
    ("slow answers in time lower no limit, even if no call is granted",
     &[Waiters(1), Calls(64, false), Tick(190), Answer(1), Limits(64, 64)]),
    ("an answer that is late for the callers of taken locks lowers only their limit",
     &[Waiters(1), Calls(64, true), Fail(63), Tick(210), Answer(1), Limits(66, 60)]),
    ("while calls go without a grant, it lowers that much further",
     &[Waiters(1), Calls(64, false), Fail(63), Tick(210), Answer(1), Limits(66, 8)]),
    ("one late answer does not lower the limit for free locks, but several do",
     &[Calls(1, true), Fail(48), Tick(600), Answer(1), Limits(64, 16), Answer(15), Limits(27, 16)]),
    ("requests that are stuck while others are answered stop counting",
     &[Tick(1), Answer(1), Admits(Join, true), Submit(Join, "a"), Tick(98), Sends(""), Tick(1), Sends("a"), Limits(64, 64)]),
    ("if none is answered, the next ones count for longer",
     &[Submit(Join, "a"), Tick(100), Sends("a"), Fill, Submit(Join, "b"), Tick(399), Sends(""), Tick(1), Sends("b")]),
];

#[test]
fn transitions() {
    for (title, steps) in TABLE {
        let (mut scheduler, mut now, mut keys) = (
            Scheduler::new(&EngineInfo { batch_max: 128, ..EngineInfo::least("test") }),
            Moment::BOOT + 2 * RECENT,
            HashMap::new(),
        );
        let mut flights: VecDeque<_> =
            (0..BUDGET_INITIAL).map(|_| scheduler.admit(Join, 1, None, now).unwrap()).collect();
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
                Fill => flights.extend(std::iter::from_fn(|| scheduler.admit(Join, 1, None, now))),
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
                Calls(count, is_granted) => {
                    let (name, timeout) = (Name::new("m").unwrap(), Duration::from_millis(300));
                    (0..count)
                        .for_each(|_| scheduler.call_ended(&name, Some(timeout), timeout, is_granted, now))
                }
                Limits(free, taken) => assert_eq!(
                    (scheduler.budget.free.size, scheduler.budget.taken.size),
                    (free, taken),
                    "{title}"
                ),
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

#[test]
fn min_in_flight_is_the_floor_of_both_limits() {
    for (option, floor) in [(0, BUDGET_MIN), (30, 30), (300, 300)] {
        let mut budget = Budget::new(option);
        budget.record_join(true, Sent { claims: 1, in_flight: 1 }, 60 * RECENT, Moment::BOOT);
        assert_eq!([budget.free.size, budget.taken.size], [floor; 2]);
    }
}
