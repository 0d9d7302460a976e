//! Two transfers between the same accounts, in opposite directions. Locking one account after the other deadlocks;
//! `all` does not.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{Client, IfFree};
use leasehold_examples::{Outcome, Stage, say, unique};
use tokio::sync::Barrier;

/// Ends the deadlock.
const TIMEOUT: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> Outcome {
    let stage = Stage::new()?;
    let locks = stage.locks().await?;
    let accounts = [unique("account/7"), unique("account/9")];
    for (how, together) in [("one lock after the other", false), ("both locks at once", true)] {
        let start = Arc::new(Barrier::new(2));
        let transfer = |from: usize| {
            let names = [accounts[from].clone(), accounts[1 - from].clone()];
            tokio::spawn(transfer(locks.clone(), names, together, Arc::clone(&start)))
        };
        let (one, other) = (transfer(0), transfer(1));
        let made = usize::from(one.await??) + usize::from(other.await??);
        say(format_args!("{how}: {made} of 2 transfers were made"));
    }
    Ok(())
}

/// Returns whether the transfer got both locks.
async fn transfer(
    locks: Client,
    [from, to]: [String; 2],
    together: bool,
    both: Arc<Barrier>,
) -> Outcome<bool> {
    if together {
        both.wait().await;
        let guards = locks.all([from, to])?.lock_within(TIMEOUT).await.if_free()?;
        return Ok(guards.is_some());
    }
    let _from = locks.mutex(&from)?.lock().await?;
    both.wait().await;
    let to = locks.mutex(&to)?.lock_within(TIMEOUT).await.if_free()?;
    // Keep the first lock until both transfers have timed out.
    both.wait().await;
    Ok(to.is_some())
}
