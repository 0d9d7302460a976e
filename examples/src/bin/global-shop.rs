//! One client uses a Redis in each of two regions, and a global etcd that is 100 ms away. When a region is lost, its locks are
//! unavailable and all others keep working. The routes are in `global-shop.toml`.
//!
//! The program starts its own servers; `.ci/servers` installs them.

use std::time::Duration;

use leasehold::{Client, ErrorKind, IfFree};
use leasehold_examples::{Outcome, say};
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::Redis;

/// The round trip to the global tier.
const DELAY: Duration = Duration::from_millis(100);
const LOCKS: [&str; 4] = ["carts/42", "inventory/eu/7", "inventory/us/7", "payments/42"];

#[tokio::main]
async fn main() -> Outcome {
    if std::env::args().len() > 1 {
        return Err("this example starts its own servers; give no arguments".into());
    }
    let (eu, us, etcd) = (Redis::start()?, Redis::start()?, Etcd::start()?);
    let ocean = Proxy::before(etcd.addr(), 1)?;
    ocean.delay(DELAY / 2, Duration::ZERO);

    let directory = leasehold_testkit::scratch()?;
    let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text);
    write("leasehold.toml", include_str!("global-shop.toml"))?;
    write("redis-eu.url", &eu.url())?;
    write("redis-us.url", &us.url())?;
    write("global.url", &format!("etcd://{}", ocean.addr()))?;
    let locks = leasehold::connect(&format!("config:{}/leasehold.toml", directory.path().display())).await?;

    for name in LOCKS {
        let tier = tier(&locks, name)?;
        say(format_args!("{name} on {tier}: acquired in {:.1?}", median_latency(&locks, name).await?));
    }

    us.kill()?;
    say("the region us is lost");
    for name in LOCKS {
        say(format_args!("{name} {}", state(&locks, name).await?));
    }

    us.restart()?;
    say("the region us is back");
    let guard = locks.mutex("inventory/us/7")?.lock().await?;
    say(format_args!("{} is acquired", guard.name()));
    guard.release().await?;
    Ok(locks.shutdown(Duration::from_secs(30)).await?)
}

/// The name of the engine that has this lock.
fn tier(locks: &Client, name: &str) -> Outcome<String> {
    let router = locks.engine().router().ok_or("the client has no routes")?;
    let route = router.route(&leasehold::Name::new(name)?)?;
    Ok(router.lanes()[route.lane].name.to_string())
}

/// The median leaves out the first acquisition, which connects.
async fn median_latency(locks: &Client, name: &str) -> Outcome<Duration> {
    // Only payments require `fenced`. A real shop would pass the guard to a fence; see the example `paused`.
    let mutex = locks.mutex(name)?.fenced();
    let mut latencies = Vec::new();
    for _ in 0..5 {
        let started = locks.clock().now();
        let guard = mutex.lock().await?;
        latencies.push(locks.clock().now().since(started));
        guard.release().await?;
    }
    latencies.sort_unstable();
    Ok(latencies[latencies.len() / 2])
}

async fn state(locks: &Client, name: &str) -> Outcome<&'static str> {
    match locks.mutex(name)?.fenced().lock_within(Duration::from_secs(5)).await.if_free() {
        Ok(Some(guard)) => Ok(guard.release().await.map(|()| "is acquired")?),
        Ok(None) => Ok("is busy"),
        // Another engine would give the lock a second home, so there is no fallback.
        Err(error) if error.kind() == ErrorKind::Unavailable => Ok("is unavailable"),
        Err(error) => Err(error.into()),
    }
}
