//! The comparison must find a broken engine, and print a short sequence with its seed.

use leasehold_core::engine::{Left, Reply};
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{Leave, Manner, Memory};

use super::*;
use crate::time::{ManualClock, env};

/// Evicts a claim that it should only revoke.
#[derive(Debug)]
struct EvictsTheRevoked(Memory);

impl Wrapper for EvictsTheRevoked {
    fn inner(&self) -> &dyn Engine {
        &self.0
    }

    fn leave_checked(&self, asks: &[Leave]) -> Reply<Left> {
        let manner = |ask: &Leave| if ask.manner == Manner::Revoke { Manner::Evict } else { ask.manner };
        let asks: Vec<_> = asks.iter().map(|ask| Leave { manner: manner(ask), ..ask.clone() }).collect();
        Engine::leave_checked(&self.0, &asks)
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
