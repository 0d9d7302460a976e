//! A reservation competes with a slow stock count, which ends by writing the amount that it read. The count's lock is
//! renewed for as long as it takes, and the reservation waits for up to five seconds.

use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold::{Client, IfFree, Lease, Mode};
use leasehold_examples::{Outcome, Stage, database, reopen, say, unique, work};
use leasehold_fence::Sequencer;
use leasehold_fence::sql::Table;
use rusqlite::Connection;
use tokio::sync::oneshot::{Sender, channel};

const IN_STOCK: u64 = 10;
const TTL_OF_THE_COUNT: Duration = Duration::from_secs(2);
const TTL_OF_A_RESERVATION: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> Outcome {
    let stage = Stage::new()?;
    let [without_lock, with_lock] = [stage.file("without"), stage.file("with")];
    for shop in [&without_lock, &with_lock] {
        let tables = format!("CREATE TABLE stock (amount INTEGER); INSERT INTO stock VALUES ({IN_STOCK})");
        database(shop, &tables)?;
    }
    without(&without_lock).await?;
    with(&stage.locks().await?, &with_lock, &unique("inventory/42")).await
}

async fn without(shop: &Path) -> Outcome {
    let (began, begun) = channel();
    let counting = tokio::spawn(count(shop.to_owned(), None, began));
    begun.await?;
    reserve(shop, None)?;
    counting.await??;
    say(format_args!("without the lock: {IN_STOCK} in stock, 1 reserved, {} left", left(shop)?));
    Ok(())
}

async fn with(locks: &Client, shop: &Path, name: &str) -> Outcome {
    let (began, begun) = channel();
    let counting = tokio::spawn({
        let (lock, shop) = (locks.mutex(name)?.ttl(TTL_OF_THE_COUNT), shop.to_owned());
        // `run` would cancel the count if the lock were lost.
        let run = async move |lease: Lease| {
            let first = lease.deadline();
            let who = Sequencer::new(lease.name().clone(), lease.token(), Mode::Exclusive);
            count(shop, Some(who), began).await.map(|()| lease.deadline() > first)
        };
        async move { lock.run(run).await }
    });
    begun.await?;
    let impatient = locks.mutex(name)?.try_lock().await.if_free()?;
    say(format_args!("a caller that does not wait {}", told(impatient.is_some())));
    let patient = locks.mutex(name)?.ttl(TTL_OF_A_RESERVATION).lock_within(TIMEOUT).await.if_free()?;
    say(format_args!("a caller that waits for 5 s {}", told(patient.is_some())));
    let renewed = counting.await???;
    say(format_args!("the count's lock was {}renewed", if renewed { "" } else { "not " }));
    let Some(guard) = patient else { return Ok(()) };
    reserve(shop, Some(&Sequencer::from(&guard)))?;
    guard.release().await?;
    say(format_args!("with the lock: {IN_STOCK} in stock, 1 reserved, {} left", left(shop)?));
    Ok(())
}

/// Takes longer than the lock's TTL.
async fn count(shop: PathBuf, who: Option<Sequencer>, began: Sender<()>) -> Outcome {
    let seen = access(&shop, who.as_ref(), amount)?;
    began.send(()).map_err(|()| "the main task has ended")?;
    tokio::task::spawn_blocking(|| work(TTL_OF_THE_COUNT * 3 / 2)).await?;
    access(&shop, who.as_ref(), |shop| shop.execute("UPDATE stock SET amount = ?1", [seen]).map(drop))
}

fn reserve(shop: &Path, who: Option<&Sequencer>) -> Outcome {
    access(shop, who, |shop| shop.execute("UPDATE stock SET amount = amount - 1", ()).map(drop))
}

fn left(shop: &Path) -> Outcome<i64> {
    access(shop, None, amount)
}

fn amount(shop: &Connection) -> rusqlite::Result<i64> {
    shop.query_row("SELECT amount FROM stock", (), |row| row.get(0))
}

/// Runs `work`, in a fenced transaction if there is a lock.
fn access<T>(
    shop: &Path,
    who: Option<&Sequencer>,
    work: impl FnOnce(&Connection) -> rusqlite::Result<T>,
) -> Outcome<T> {
    let mut shop = reopen(shop)?;
    let Some(who) = who else { return Ok(work(&shop)?) };
    let tx = Table::new().enter_blocking(who, shop.transaction()?)?;
    let done = work(&tx)?;
    tx.commit()?;
    Ok(done)
}

fn told(has_the_lock: bool) -> &'static str {
    if has_the_lock { "may reserve" } else { "finds the lock busy" }
}
