//! A proxy between a client and its server loses or delays data.

use std::io;
use std::time::Duration;

use leasehold::{ErrorKind, IfFree};
use leasehold_testkit::proxy::{Proxy, Way};

use super::{ORDERED, SECOND};
use crate::setup::Setup;
use crate::stack::with_option;
use crate::test::{Test, test};
use crate::verdict::{Verdict, ensure};
use crate::wait::within;

pub(super) fn tests() -> Vec<Test> {
    vec![
        test!("network", a_lost_release_is_sent_again).on(ORDERED),
        test!("network", a_cancelled_join_that_arrives_late_leaves_nothing).on(ORDERED),
        test!("network", a_partitioned_holder_expires_before_another_holds).on(&[
            "etcd",
            "mariadb+getlock",
            "postgres+advisory",
            "zookeeper",
        ]),
    ]
}

/// A proxy in front of the stack's server, and the URL that goes through it.
fn proxy(setup: &Setup) -> Verdict<(Proxy, String)> {
    let mut proxy = None;
    let url = setup.servers()?.url_via(&mut |server| Ok(proxy.insert(Proxy::before(server, 1)?).addr()))?;
    setup.expect_faults();
    Ok((proxy.ok_or_else(|| io::Error::other("the URL has no address"))?, url))
}

/// How many keys the server has for this test's locks.
fn stored(setup: &Setup) -> Verdict<usize> {
    let prefix = setup.name("");
    // A key has this part of a name unescaped.
    let id = prefix.split('/').nth(1).expect("a prefix has the test's id");
    Ok(setup.servers()?.keys()?.iter().filter(|key| key.contains(id)).count())
}

/// The longest TTL that is worth asking for.
fn long_ttl(setup: &Setup) -> Duration {
    setup.offered(3600 * SECOND)
}

async fn a_lost_release_is_sent_again(setup: Setup) -> Verdict {
    let (proxy, url) = proxy(&setup)?;
    let client = setup.client_at(&with_option(&url, "timeout=1s"), long_ttl(&setup)).await?;
    let mutex = client.mutex(&setup.name("m"))?;
    for is_awaited in [false, true] {
        let guard = setup.within("the lock is free", mutex.lock()).await??;
        proxy.drop_way(Way::ToServer);
        if is_awaited {
            let reply = setup.within("the release times out", guard.release()).await?;
            ensure!(
                reply.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unavailable),
                "a lost release returns {reply:?}"
            );
        } else {
            drop(guard);
        }
        proxy.await_loss()?;
        ensure!(stored(&setup)? == 1, "the lock does not have one key");
        proxy.heal()?;
        let deleted = setup.until("the key is deleted", async || Ok(stored(&setup)? == 0));
        within(long_ttl(&setup) / 2, "the key is deleted before it expires", deleted).await??;
    }
    Ok(())
}

async fn a_cancelled_join_that_arrives_late_leaves_nothing(setup: Setup) -> Verdict {
    let (proxy, url) = proxy(&setup)?;
    let client = setup.client_at(&with_option(&url, "timeout=1s"), long_ttl(&setup)).await?;
    let mutex = client.mutex(&setup.name("m"))?;
    // This opens the session.
    drop(mutex.lock().await?);
    setup.until("the key is deleted", async || Ok(stored(&setup)? == 0)).await?;
    for way in [Way::ToServer, Way::ToClient] {
        proxy.hold_way(way);
        let reply = mutex.lock_within(SECOND / 5).await.if_free();
        ensure!(
            reply.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unavailable),
            "a lock without a reply returns {reply:?}"
        );
        proxy.heal()?;
        let undone = async {
            setup
                .until("the lock is free", async || {
                    Ok(setup.ask(async || mutex.try_lock().await.if_free()).await?.is_some())
                })
                .await?;
            setup.until("the key is deleted", async || Ok(stored(&setup)? == 0)).await
        };
        within(long_ttl(&setup) / 2, "the join is undone before it expires", undone).await??;
    }
    Ok(())
}

async fn a_partitioned_holder_expires_before_another_holds(setup: Setup) -> Verdict {
    let (proxy, url) = proxy(&setup)?;
    let (holder, other) = (setup.client_at(&url, setup.offered(2 * SECOND)).await?, setup.client().await?);
    let mut guards = Vec::new();
    for nth in 0..20 {
        guards.push(holder.mutex(&setup.name(&nth.to_string()))?.lock().await?);
    }
    // The connections stay open, but no data passes.
    proxy.black_hole();
    for guard in &guards {
        let next = setup
            .within("the server releases the lock", other.mutex(guard.name().as_str())?.lock())
            .await??;
        ensure!(!guard.is_valid(), "two clients hold the lock");
        ensure!(next.token() > guard.token(), "{} follows {}", next.token(), guard.token());
        setup.within("the holder is notified", guard.lost()).await?;
    }
    proxy.heal()?;
    let again = setup
        .within("the holder has a new session", holder.mutex(guards[0].name().as_str())?.lock())
        .await??;
    ensure!(again.token() > guards[0].token(), "{} follows {}", again.token(), guards[0].token());
    Ok(())
}
