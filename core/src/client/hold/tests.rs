use std::task::Waker;

use super::*;
use crate::claim::Meta;
use crate::error::ErrorKind;
use crate::name::Name;

const TTL: Duration = Duration::from_secs(10);

fn ms(ms: u64) -> Moment {
    Moment::BOOT + Duration::from_millis(ms)
}

fn token(n: u64) -> Token {
    Token::new(n).unwrap()
}

/// A claim whose `join` was sent at time 0, and got `answer` at `now`.
fn answered(answer: &Standing, now: u64, at_most: Option<Duration>) -> Option<Arc<Hold>> {
    let claim = Claim {
        name: Name::new("r").unwrap(),
        id: ClaimId(7),
        capacity: 1,
        weight: 1,
        ttl: TTL,
        at_least: Duration::ZERO,
        raise: None,
        meta: Meta::default(),
    };
    let timing = Timing::of(&claim, at_most);
    let state = State::first(answer, (ms(0), ms(now)), &timing, &Rules::default(), None)?;
    Some(Hold::new(claim, timing, state))
}

fn holding() -> Arc<Hold> {
    answered(&held(1), 1, None).unwrap()
}

fn waiting() -> Arc<Hold> {
    answered(&queued(), 1, None).unwrap()
}

fn apply(hold: &Hold, answer: Standing, sent: u64, now: u64) -> RefreshResult {
    hold.apply_answer(Ok(answer), ms(sent), ms(now), &Rules::default()).0
}

fn held(n: u64) -> Standing {
    Standing::Held { token: token(n), ttl: TTL }
}

fn queued() -> Standing {
    Standing::Queued { ahead: 1, ttl: Duration::from_secs(5), look_again: Duration::from_secs(8) }
}

#[test]
fn a_task_that_applies_a_hint_is_not_woken_for_it_later() {
    let hold = waiting();
    hold.state().waiter = Some(Waker::noop().clone());
    let (begun, next) = hold.apply_hint(token(9), ms(2), &Rules::default());
    assert!(begun && next == hold.next_due());
    assert!(hold.state().waiter.is_none());
}

#[test]
fn the_deadline_counts_from_the_sending() {
    // The TTL of 10 s, minus 0.2 % and 2 ms, counts from time 0, when the request was sent. The answer took two seconds.
    let hold = answered(&held(1), 2000, None).unwrap();
    assert_eq!(hold.state().deadline.since(ms(2000)), Duration::from_millis(7978));
    assert!(hold.is_valid(ms(9977)) && !hold.is_valid(ms(9978)));
}

#[test]
fn an_answer_after_its_own_deadline_starts_nothing() {
    assert!(answered(&held(1), 9978, None).is_none());
    let hold = waiting();
    assert_eq!(
        apply(&hold, held(1), 2000, 4989),
        RefreshResult::Lost { was_held: false },
        "it may have died in the queue"
    );
    assert_eq!(apply(&hold, held(1), 4990, 4991), RefreshResult::Stray, "what is over stays over");
}

#[test]
fn a_renewal_after_the_deadline_does_not_revive() {
    let hold = holding();
    assert_eq!(apply(&hold, held(1), 9000, 9990), RefreshResult::Lost { was_held: true });
    assert!(!hold.is_valid(ms(9991)));
}

#[test]
fn overlapping_renewals_never_move_a_deadline_back() {
    let hold = holding();
    apply(&hold, held(1), 5000, 5001);
    apply(&hold, held(1), 3000, 5002);
    assert_eq!(hold.state().deadline, ms(5000 + 9978));
}

#[test]
fn another_token_is_another_hold() {
    let hold = holding();
    assert!(matches!(apply(&hold, held(2), 2, 3), RefreshResult::Lost { was_held: true }));
}

#[test]
fn a_short_hold_has_its_margin_too() {
    let ttl = Duration::from_secs(3);
    let hold = answered(&Standing::Held { token: token(1), ttl }, 1, None).unwrap();
    assert_eq!(hold.state().deadline, ms(3000) - Duration::from_millis(8));
}

#[test]
fn an_answer_that_a_hint_has_overtaken_says_nothing() {
    let hold = waiting();
    hold.apply_hint(token(1), ms(1000), &Rules::default());
    assert_eq!(apply(&hold, queued(), 900, 1001), RefreshResult::Nothing);
    assert!(hold.is_valid(ms(1002)));
    assert!(
        matches!(apply(&hold, queued(), 1100, 1200), RefreshResult::Lost { was_held: true }),
        "asked while it was held"
    );
}

#[test]
fn a_hint_starts_a_hold_only_with_half_of_its_time_left() {
    let rules = Rules::default();
    for (at, starts) in [(2400, true), (2600, false), (5100, false)] {
        let hold = waiting();
        hold.apply_hint(token(1), ms(at), &rules);
        assert_eq!(hold.is_valid(ms(at)), starts, "at {at} ms");
    }
    let hold = waiting();
    hold.apply_hint(token(1), ms(2000), &rules);
    let due = hold.due(ms(2010), Duration::from_millis(100));
    assert_eq!(due.refresh.unwrap().ttl, TTL, "renewed to the full TTL at once");
}

#[test]
fn at_risk_at_half_and_lost_at_the_deadline() {
    let hold = answered(&held(1), 0, None).unwrap();
    let ttl_min = Duration::from_millis(100);
    let due = hold.due(ms(4988), ttl_min);
    assert!(due.at_risk.is_none() && due.refresh.is_some());
    assert_eq!(hold.due(ms(4989), ttl_min).at_risk, Some(Duration::from_millis(4989)));
    assert_eq!(hold.due(ms(4990), ttl_min).at_risk, None, "said once");
    let due = hold.due(ms(9978), ttl_min);
    assert!(due.ended && due.expired == Some(true));
}

#[test]
fn at_most_is_not_asked_beyond_where_the_engine_grants_less() {
    let hold = answered(&held(1), 0, Some(Duration::from_secs(12))).unwrap();
    let ttl_min = Duration::from_millis(100);
    assert_eq!(hold.due(ms(4000), ttl_min).refresh.unwrap().ttl, Duration::from_secs(8));
    apply(&hold, Standing::Held { token: token(1), ttl: Duration::from_secs(8) }, 4000, 4001);
    let deadline = hold.state().deadline;
    assert!(deadline <= ms(12_000));
    assert!(hold.due(deadline, ttl_min).ended);
}

/// A hint starts this hold with only the remainder of the waiter's lease.
#[test]
fn a_hold_of_the_shortest_ttl_lasts_as_long_as_it_may() {
    let hold = answered(&queued(), 1, Some(TTL)).unwrap();
    hold.apply_hint(token(1), ms(2000), &Rules::default());
    let refresh = hold.due(ms(2010), TTL).refresh.expect("there is more to be had");
    assert_eq!(refresh.ttl, TTL, "the engine grants no less");
    apply(&hold, held(1), 2010, 2011);
    assert_eq!(hold.state().deadline, ms(2010 + 9978));
    let due = hold.due(ms(11_000), TTL);
    apply(&hold, held(1), 11_000, 11_001);
    assert!(due.refresh.is_some() && hold.state().deadline == ms(12_000));
    assert!(hold.due(ms(11_999), TTL).refresh.is_none());
}

#[test]
fn an_undelivered_hold_blocks_others_for_at_most_one_ttl() {
    let ttl_min = Duration::from_millis(100);
    for polled_at in [1000, 6000, 9900] {
        let hold = waiting();
        apply(&hold, held(1), 100, 101);
        assert!(hold.due(ms(5000), ttl_min).refresh.is_none());
        assert!(
            hold.state().deliver(ms(polled_at)) && hold.next_due() <= ms(polled_at),
            "it is renewed at once"
        );
        assert!(hold.due(ms(polled_at), ttl_min).refresh.is_some());
    }
    let hold = waiting();
    apply(&hold, held(1), 100, 101);
    assert_eq!(
        hold.due(ms(10_079), ttl_min).expired,
        Some(false),
        "it is withdrawn, whatever its at-least hold"
    );
}

#[test]
fn a_waiter_retries_transient_errors_and_fails_with_others() {
    let rules = Rules::default();
    let hold = waiting();
    let flaky = Error::new(ErrorKind::Unavailable, "refresh", "no answer");
    assert!(matches!(hold.apply_answer(Err(flaky), ms(100), ms(200), &rules).0, RefreshResult::Failed(_)));
    assert!(hold.next_due() < ms(300));
    let fatal = Error::new(ErrorKind::Corrupt, "refresh", "not a database");
    assert!(matches!(
        hold.apply_answer(Err(fatal), ms(300), ms(400), &rules).0,
        RefreshResult::Lost { was_held: false }
    ));
    assert!(matches!(&hold.state().phase, Phase::Ended(End::Failed(e)) if e.kind() == ErrorKind::Corrupt));
}

#[test]
fn the_error_of_a_lost_hold_carries_the_cause() {
    let (rules, ttl_min) = (Rules::default(), Duration::from_millis(100));
    let holding = || {
        let hold = waiting();
        apply(&hold, held(1), 100, 101);
        hold.state().deliver(ms(101));
        hold
    };
    let refuse = |hold: &Hold| {
        let full = Error::new(ErrorKind::Unavailable, "refresh", "the server is out of memory");
        hold.apply_answer(Err(full), ms(200), ms(201), &rules);
    };
    let says = |hold: &Hold, reason: &str| {
        let error = hold.lost();
        assert!(error.kind() == ErrorKind::Lost && error.to_string().contains(reason), "{error}");
    };

    let hold = holding();
    refuse(&hold);
    says(&hold, "out of memory");
    apply(&hold, held(1), 300, 301);
    says(&hold, "not renewed in time");

    refuse(&hold);
    apply(&hold, Standing::Gone, 400, 401);
    says(&hold, "no longer has the lock");
    says(&hold, "out of memory");

    let hold = holding();
    for now in [5000, 8000] {
        assert!(hold.due(ms(now), ttl_min).refresh.is_some());
    }
    says(&hold, "did not answer");
}

#[test]
fn an_older_answer_neither_replaces_a_due_refresh_nor_plans_another() {
    let hold = waiting();
    assert!(hold.due(ms(2000), Duration::ZERO).refresh.is_some());
    hold.refresh_now(ms(2100));
    assert!(hold.due(ms(2100), Duration::ZERO).refresh.is_some());
    let next = hold.next_due();
    apply(&hold, queued(), 2000, 2101);
    assert!(hold.needs_refresh(ms(2100)), "the answer is older than the hint");
    assert_eq!(hold.next_due(), next);
    apply(&hold, queued(), 2102, 2103);
    assert!(!hold.needs_refresh(ms(2100)));
}

#[test]
fn an_engine_that_answers_earlier_refreshes_is_not_reported_as_silent() {
    let hold = holding();
    let refresh = |now| {
        hold.refresh_now(ms(now));
        assert!(hold.due(ms(now), Duration::ZERO).refresh.is_some());
    };
    refresh(1000);
    refresh(2000);
    assert!(hold.state().renewal_error.is_some());
    apply(&hold, held(1), 1000, 2500);
    refresh(3000);
    assert!(hold.state().renewal_error.is_none());
}
