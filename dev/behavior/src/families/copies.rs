//! Copies of a connected client, as they are restored from one memory snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use leasehold::clock::SystemRng;
use leasehold::{Env, Rng};

use super::TTL;
use crate::setup::Setup;
use crate::test::{Test, test};
use crate::verdict::{Verdict, ensure};

/// The engines with a server that draw an id when they connect.
const WITH_ID: &[&str] = &["mariadb", "postgres", "redis"];

pub(super) fn tests() -> Vec<Test> {
    vec![test!("copies", clients_that_connected_with_the_same_ids_exclude_each_other).on(WITH_ID)]
}

/// Gives every engine the same number until the copies are restored.
#[derive(Debug)]
struct Snapshot {
    number: u128,
    is_restored: AtomicBool,
}

impl Rng for Snapshot {
    fn next(&self) -> u128 {
        if self.is_restored.load(Relaxed) { SystemRng.next() } else { self.number }
    }
}

async fn clients_that_connected_with_the_same_ids_exclude_each_other(setup: Setup) -> Verdict {
    let rng = Arc::new(Snapshot { number: SystemRng.next(), is_restored: false.into() });
    let env = Env { rng: rng.clone(), ..Env::system() };
    let (one, two) = (setup.probe_on(&env).await?, setup.probe_on(&env).await?);
    rng.is_restored.store(true, Relaxed);

    // If the copies kept the same id, the server would take all three claims for one client's, and a local handoff could
    // skip the second.
    let (first, second, third) = (one.claim("m", TTL), two.claim("m", TTL), one.claim("m", TTL));
    let held = one.join(&first).await?.token();
    two.join(&second).await?.ahead()?;
    one.join(&third).await?.ahead()?;
    one.leave(&first).await?;
    setup.until("the other copy holds", async || Ok(two.refresh(&second).await?.token().is_some())).await?;
    one.refresh(&third).await?.ahead()?;
    let next = two.refresh(&second).await?.token();
    ensure!(held.is_some() && next > held, "the token {next:?} follows {held:?}");
    Ok(())
}
