//! The comparison must find a broken engine, and print a short sequence with its seed.

use leasehold_core::engine::{Left, Reply};
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{Claim, Leave, Manner, Memory, Standing, Token};

use super::*;
use crate::time::{ManualClock, env};

/// Evicts a claim that it should only revoke.
#[derive(Debug)]
struct EvictsTheRevoked(Memory);

impl Wrapper for EvictsTheRevoked {
    fn inner(&self) -> &dyn Engine {
        &self.0
    }

    fn leave(&self, asks: &[Leave]) -> Reply<Left> {
        let manner = |ask: &Leave| if ask.manner == Manner::Revoke { Manner::Evict } else { ask.manner };
        let asks: Vec<_> = asks.iter().map(|ask| Leave { manner: manner(ask), ..ask.clone() }).collect();
        Engine::leave(&self.0, &asks)
    }
}

#[tokio::test]
async fn every_profile_reports_a_difference_with_its_seed_and_a_shrunk_sequence() {
    for profile in [Profile::Milliseconds, Profile::ReusedIds].into_iter().chain(Profile::COARSE) {
        let clock = Arc::new(ManualClock::default());
        let set_clock = |elapsed| clock.advance((Moment::BOOT + elapsed).since(clock.now()));
        let mut comparison = Comparison::new(Conditions::default(), &set_clock);
        let memory: [Arc<dyn Engine>; 1] = [Arc::new(Memory::new(env(&clock)))];
        let broken: [Arc<dyn Engine>; 1] = [Arc::new(EvictsTheRevoked(Memory::new(env(&clock))))];
        // Not every seed revokes a live claim.
        let mut caught = None;
        for seed in 1..=4 {
            assert_eq!(comparison.run(&memory, profile, seed).await, Ok(()));
            if let Err(report) = comparison.run(&broken, profile, seed).await {
                caught = Some((seed, report));
                break;
            }
        }
        let (seed, report) = caught.unwrap_or_else(|| panic!("{profile:?} misses the broken engine"));
        assert!(report.starts_with(&format!("profile {profile:?}, seed {seed}: ")), "{report}");
        // A join, its revocation, and one request that shows the difference. A waiter needs a holder ahead of it.
        let requests = report.lines().filter(|line| line.contains("engine 0")).count();
        assert!((3..=4).contains(&requests) && report.contains("(Revoke)"), "{report}");
    }
}

#[test]
fn a_position_may_omit_only_a_waiter_of_a_concurrent_caller() {
    use super::operation::{Item, Operation};
    use super::oracle::{Answered, Oracle, Tolerance};

    let (ttl, zero) = (Duration::from_secs(5), Duration::ZERO);
    let items = [1, 2, 3].map(|number| {
        let item =
            Item { lock: 0, number, weight: 1, capacity: 1, ttl, at_least: zero, manner: Manner::Release };
        (item, Claim { ttl, ..crate::requests::claim("a", number.into()) })
    });
    // Whether the oracle accepts a holder and two waiters, which these callers send in these steps.
    let accepts = |steps: [u8; 3], callers: [usize; 3], ahead| {
        let tolerance = Tolerance { coarse: true, slack: zero, polls_early: false, majority: false };
        let mut oracle = Oracle::new(items[0].1.name.clone(), tolerance);
        let queued = |ahead| Standing::Queued { ahead, ttl, look_again: ttl };
        let answers = [Standing::Held { token: Token::new(1).unwrap(), ttl }, queued(1), queued(ahead)];
        let answered = |at: usize| Answered {
            caller: callers[at],
            operation: Operation::Join,
            item: &items[at],
            answer: &answers[at],
        };
        (0..2).all(|step| {
            let sent: Vec<_> = (0..3).filter(|&at| steps[at] == step).map(answered).collect();
            oracle.check_answers(Moment::BOOT, &sent).is_ok()
        })
    };
    for ahead in 0..4 {
        assert_eq!(accepts([0, 0, 0], [0, 1, 2], ahead), ahead == 1 || ahead == 2, "concurrent, {ahead}");
        assert_eq!(accepts([0, 0, 0], [0, 1, 1], ahead), ahead == 2, "one batch, {ahead}");
        assert_eq!(accepts([0, 0, 1], [0, 1, 2], ahead), ahead == 2, "in turn, {ahead}");
    }
}
