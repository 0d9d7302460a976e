//! The Rust worker of bench/survey.py, which describes its input and output.

use std::convert::Infallible;
use std::io::{self, Write};
use std::time::Duration;

use leasehold_core::{Client, Env, Error, ErrorKind, Query, Result};

const MINUTE: Duration = Duration::from_secs(60);
const OWNER_ID: &str = "survey";

/// It blocks on its input, because nothing else runs in this process meanwhile.
pub(crate) async fn work(url: &str) -> Result<()> {
    let locks = leasehold::connect(url).await?;
    for line in io::stdin().lines().map_while(io::Result::ok) {
        let [feature, name, size, count] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(bad(&line));
        };
        let (size, count) = size.parse().ok().zip(count.parse::<u32>().ok()).ok_or_else(|| bad(&line))?;
        for _ in 0..count {
            call(&locks, feature, name, size).await?;
        }
        writeln!(io::stdout(), "done:").map_err(|e| bad(&line).with_source(e))?;
    }
    Ok(())
}

async fn call(locks: &Client, feature: &str, name: &str, size: u32) -> Result<()> {
    match feature {
        "mutex" => locks.mutex(name)?.lock().await?.release().await,
        "read" => locks.rwlock(name)?.read().await?.release().await,
        "permit" => locks.semaphore(name, size + 1)?.acquire().await?.release().await,
        "all" => locks.all((0..size).map(|nth| format!("{name}/{nth}")))?.lock().await?.release().await,
        "pool" => locks.pool(name, 0..size)?.lock().await?.release().await,
        "job" => {
            let job = locks.job(name)?.once_for(&format!("{:032x}", Env::system().rng.next()));
            job.run(async |_| Ok::<_, Infallible>(())).await.map(drop)
        }
        "election" => {
            let campaign = locks.election(name)?.campaign("here")?;
            let _term = campaign.elected().await?;
            campaign.resign().await
        }
        "reservation" => {
            let mutex = locks.mutex(name)?;
            let token = mutex.reserve_within(MINUTE, Duration::ZERO).await?;
            mutex.extend_reservation(token, 2 * MINUTE).await?;
            mutex.end_reservation(token).await.map(drop)
        }
        "listing" => locks
            .inspect(Query { prefix: format!("{name}/"), after: None, limit: size as usize })
            .await
            .map(drop),
        _ => by_owner_id(locks, feature, name, size).await,
    }
}

async fn by_owner_id(locks: &Client, feature: &str, name: &str, size: u32) -> Result<()> {
    let (step, kind) = feature.split_once(':').ok_or_else(|| bad(feature))?;
    let reservation = match kind {
        "mutex" => locks.mutex(name)?.reservation(OWNER_ID)?,
        "permit" => locks.semaphore(name, size + 1)?.reservation(OWNER_ID)?,
        _ => locks.pool(name, 0..size)?.reservation(OWNER_ID)?,
    };
    match step {
        "reserve" => {
            reservation.reserve_within(10 * MINUTE, Duration::ZERO).await?;
            reservation.end().await.map(drop)
        }
        "repeat" => reservation.reserve_within(10 * MINUTE, Duration::ZERO).await.map(drop),
        "extend" => reservation.extend(10 * MINUTE).await.map(drop),
        _ => reservation.work_under(MINUTE).await?.release().await,
    }
}

fn bad(line: &str) -> Error {
    Error::new(
        ErrorKind::InvalidInput,
        "bench",
        format!("cannot answer `{line}`; start this worker with bench/survey.py"),
    )
}
