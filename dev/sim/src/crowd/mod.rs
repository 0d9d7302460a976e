//! Worlds with a slow server and a crowd on one lock. The network and the clocks are correct; the only fault is load.
//!
//! Up to 2,000 tasks of up to 20 clients take turns at one mutex, while each client holds another lock. Then the server stalls or
//! is overloaded. No call may fail, no lock may be lost, the rate must be back within two TTLs, and every task must be served.

#[cfg(test)]
mod batches;
#[cfg(test)]
mod links;
#[cfg(test)]
mod overload;
#[cfg(test)]
mod progress;
mod server;
#[cfg(test)]
mod sets;
#[cfg(test)]
mod shop;
mod stage;
#[cfg(test)]
mod stalls;
#[cfg(test)]
mod sweep;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::TryStreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_core::client::TTL_DEFAULT;
use leasehold_core::{Client, Guard, IfFree, Name, Result};

use crate::check::{Rule, Violation};
use crate::dice::Dice;
use crate::executor::{Executor, nanos};
use leasehold_core::sync::Unpoisoned;
use server::Cost;
use stage::Stage;

const ITEM: &str = "item";
/// How long a rate is measured, and how long the trouble lasts.
const SPAN: Duration = Duration::from_secs(10);

/// What disturbs the crowd.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trouble {
    /// The server executes nothing for 10 s.
    Stall,
    /// One client asks for 20 s of the server's work at once, on distinct locks. It keeps every eighth until it has had all.
    Flood,
    /// The crowd is replaced by callers with a timeout, who arrive three times as fast as the server can serve them.
    Timeouts,
}

/// The world of a seed, and the acquisitions per second in it.
#[derive(Clone, PartialEq, Debug)]
pub struct Report {
    /// The number of clients.
    pub clients: usize,
    /// The number of tasks over all clients.
    pub tasks: usize,
    /// What disturbed them.
    pub trouble: Trouble,
    /// The rate before the trouble.
    pub before: f64,
    /// The rate during its second half.
    pub during: f64,
    /// The rate over 10 s that end within two TTLs after it.
    pub after: f64,
}

/// What the tasks share.
#[derive(Debug, Default)]
struct Tally {
    grants: u64,
    inside: bool,
    /// The tasks of the crowd end after their next turn.
    closing: bool,
    running: usize,
    flooding: bool,
    violation: Option<Violation>,
}

#[derive(Clone, Debug)]
struct Shop {
    executor: Executor,
    tally: Arc<Mutex<Tally>>,
}

/// Runs a seed on an engine with this [window](leasehold_core::EngineInfo::window).
///
/// # Errors
/// The first rule that was broken.
pub fn run(seed: u64, window: usize) -> Result<Report, Violation> {
    let dice = &mut Dice::new(seed, 1);
    let trouble = [Trouble::Stall, Trouble::Flood, Trouble::Timeouts][(seed % 3) as usize];
    // The windows of 20 clients take longer to serve than the timeout, so every caller would time out in the server's queue.
    let most = if trouble == Trouble::Timeouts { 5 } else { 20 };
    let (clients, tasks) = (*dice.pick(&[1, 2, most, most]), dice.between(1000, 2000) as usize);
    let base = dice.span(Duration::from_millis(1), Duration::from_millis(2));
    let stage = Stage::new(seed, Cost { base, per_row: base / 1000 }, window);
    let shop = Shop { executor: stage.executor.clone(), tally: Arc::default() };
    let clients: Vec<Client> = (0..clients).map(|_| stage.client()).collect();
    let rate = |span: Duration| {
        let grants = shop.tally.lock().unpoisoned().grants;
        stage.run_for(span);
        let tally = shop.tally.lock().unpoisoned();
        tally.violation.clone().map_or(Ok((tally.grants - grants) as f64 / span.as_secs_f64()), Err)
    };

    for (nth, client) in clients.iter().enumerate() {
        stage.spawn(shop.clone().hold_another_lock(client.clone(), nth));
    }
    shop.open(&stage, &clients, tasks);
    rate(SPAN / 2)?;
    let before = rate(SPAN)?;
    let queue_length = stage.server.queue_length(&Name::new(ITEM).expect("the name is valid"));
    require(before > 0.0 && queue_length <= 2 * window * clients.len(), || {
        format!("{queue_length} claims are queued at the server, which grants {before} a second")
    })?;

    match trouble {
        Trouble::Stall => stage.server.stall(SPAN),
        Trouble::Flood => {
            stage.spawn(shop.clone().flood(clients[0].clone(), SPAN.div_duration_f64(base) as usize))
        }
        Trouble::Timeouts => {
            shop.close(&stage)?;
            let gap = Duration::from_secs_f64(1.0 / (3.0 * before));
            stage.spawn(shop.clone().arrive(clients.clone(), gap));
        }
    }
    rate(SPAN / 2)?;
    let during = rate(SPAN / 2)?;
    if trouble == Trouble::Timeouts {
        require(during >= before / 2.0, || {
            format!("the rate fell from {before} to {during} while callers timed out")
        })?;
        shop.open(&stage, &clients, tasks);
    }
    let limit = stage.executor.now() + nanos(4 * TTL_DEFAULT);
    while shop.tally.lock().unpoisoned().flooding {
        require(stage.executor.now() < limit, || "the flood has not been served in two minutes".into())?;
        rate(SPAN)?;
    }
    // The flood may have ended up to one span ago.
    rate(2 * TTL_DEFAULT - 2 * SPAN)?;
    let after = rate(SPAN)?;
    // With 20 clients there can be two steady rates, up to 30 % apart: at the lower one, claims wait long enough to need refreshes.
    let least = before * if clients.len() == 20 { 2.0 / 3.0 } else { 0.9 };
    require(after >= least, || {
        format!("the rate was {before} before {trouble:?}, and {after} two TTLs after it")
    })?;
    shop.close(&stage)?;
    Ok(Report { clients: clients.len(), tasks, trouble, before, during, after })
}

fn require(met: bool, otherwise: impl FnOnce() -> String) -> Result<(), Violation> {
    if met { Ok(()) } else { Err(Violation::new(Rule::Liveness, otherwise())) }
}

impl Shop {
    fn violated(&self, rule: Rule, what: String) {
        self.tally.lock().unpoisoned().violation.get_or_insert(Violation::at(
            self.executor.now(),
            rule,
            what,
        ));
    }

    async fn expect_no_error(&self, work: impl Future<Output = Result<()>>) {
        if let Err(error) = work.await {
            self.violated(Rule::NoSurprise, error.to_string());
        }
    }

    /// Starts the crowd.
    fn open(&self, stage: &Stage, clients: &[Client], tasks: usize) {
        let mut tally = self.tally.lock().unpoisoned();
        (tally.closing, tally.running) = (false, tasks);
        for client in clients.iter().cycle().take(tasks) {
            let (shop, client) = (self.clone(), client.clone());
            stage.spawn(async move {
                let turns = async {
                    while !shop.tally.lock().unpoisoned().closing {
                        shop.take_turn(client.mutex(ITEM)?.lock().await?).await;
                    }
                    Ok(())
                };
                shop.expect_no_error(turns).await;
                shop.tally.lock().unpoisoned().running -= 1;
            });
        }
    }

    /// Runs until every task of the crowd has had its last turn.
    fn close(&self, stage: &Stage) -> Result<(), Violation> {
        self.tally.lock().unpoisoned().closing = true;
        stage.run_for(2 * TTL_DEFAULT);
        let tally = self.tally.lock().unpoisoned();
        tally.violation.clone().map_or(Ok(()), Err)?;
        require(tally.running == 0, || format!("{} tasks were never served", tally.running))
    }

    async fn take_turn(&self, _guard: Guard) {
        if std::mem::replace(&mut self.tally.lock().unpoisoned().inside, true) {
            self.violated(Rule::Exclusion, "two tasks hold the lock".into());
        }
        self.executor.sleep(Duration::from_millis(1)).await;
        let mut tally = self.tally.lock().unpoisoned();
        (tally.inside, tally.grants) = (false, tally.grants + 1);
    }

    async fn hold_another_lock(self, client: Client, nth: usize) {
        self.expect_no_error(async {
            let guard = client.mutex(&format!("other/{nth}"))?.lock().await?;
            guard.lost().await;
            guard.release().await
        })
        .await;
    }

    async fn flood(self, client: Client, locks: usize) {
        self.tally.lock().unpoisoned().flooding = true;
        let take = async |nth| {
            let guard = client.mutex(&format!("flood/{nth}"))?.lock().await?;
            Ok((nth % 8 == 0).then_some(guard))
        };
        let all: FuturesUnordered<_> = (0..locks).map(take).collect();
        self.expect_no_error(async {
            if !all.try_collect::<Vec<_>>().await?.iter().flatten().all(|guard| guard.is_valid()) {
                self.violated(Rule::Kept, "a lock of the flood was lost".into());
            }
            Ok(())
        })
        .await;
        self.tally.lock().unpoisoned().flooding = false;
    }

    /// Starts a caller with a timeout after each `gap`.
    async fn arrive(self, clients: Vec<Client>, gap: Duration) {
        for nth in 0..SPAN.div_duration_f64(gap) as usize {
            let (shop, client) = (self.clone(), clients[nth % clients.len()].clone());
            self.executor.spawn(0, async move {
                shop.expect_no_error(async {
                    if let Some(guard) =
                        client.mutex(ITEM)?.lock_within(Duration::from_secs(2)).await.if_free()?
                    {
                        shop.take_turn(guard).await;
                    }
                    Ok(())
                })
                .await;
            });
            self.executor.sleep(gap).await;
        }
    }
}
