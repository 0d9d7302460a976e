//! 2,000 buyers in four clients want one of 100 items, all at the same moment.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use leasehold::Mutex;
use leasehold_examples::{Outcome, Stage, say, unique};
use tokio::task::JoinSet;

const BUYERS: usize = 2000;
const STOCK: u32 = 100;
/// Each stands for one server of the shop.
const CLIENTS: usize = 4;

#[tokio::main]
async fn main() -> Outcome {
    let stage = Stage::new()?;
    let mut locks = Vec::new();
    for _ in 0..CLIENTS {
        locks.push(stage.locks().await?.mutex(&unique("item/42"))?);
    }
    for (what, locked) in [("without the lock", false), ("with the lock", true)] {
        let stock = Arc::new(AtomicU32::new(STOCK));
        let mut buyers = JoinSet::new();
        for lock in locks.iter().cycle().take(BUYERS) {
            buyers.spawn(buy(locked.then(|| lock.clone()), Arc::clone(&stock)));
        }
        let mut sold = 0;
        while let Some(bought) = buyers.join_next().await {
            sold += u32::from(bought??);
        }
        say(format_args!("{what}: {STOCK} in stock, {BUYERS} buyers, {sold} sold"));
    }
    Ok(())
}

/// Reads the stock, takes the payment, and writes the stock back. A stock in a database also needs a fence, as in `last-item`.
async fn buy(lock: Option<Mutex>, stock: Arc<AtomicU32>) -> Outcome<bool> {
    // The engine sees only the first few waiters of each client. The others wait here, in order.
    let guard = match &lock {
        Some(lock) => Some(lock.lock().await?),
        None => None,
    };
    let seen = stock.load(Ordering::SeqCst);
    if seen > 0 {
        pay().await;
        stock.store(seen - 1, Ordering::SeqCst);
    }
    if let Some(guard) = guard {
        guard.release().await?;
    }
    Ok(seen > 0)
}

#[expect(clippy::disallowed_methods, reason = "an application may use tokio's clock")]
async fn pay() {
    tokio::time::sleep(Duration::from_millis(2)).await;
}
