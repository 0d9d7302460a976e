//! A tier that is down or hangs.

use leasehold::{ErrorKind, IfFree};
use leasehold_testkit::events::{SECOND, ask, within};
use leasehold_testkit::proxy::{Proxy, Way};
use leasehold_testkit::redis::Redis;

use super::{Site, is_free, route};

/// Two Redis servers, of which `far` is behind a proxy.
struct Tiers {
    site: Site,
    proxy: Proxy,
    _servers: Vec<Redis>,
}

impl Tiers {
    fn start() -> Self {
        let servers = Redis::builder().start_many(2).unwrap();
        let proxy = Proxy::before(servers[1].addr(), 1).unwrap();
        let site = Site::new([("near", servers[0].url()), ("far", format!("redis://{}", proxy.addr()))]);
        Self { site, proxy, _servers: servers }
    }

    /// The last route matches the names of the first too, so it would be the fallback if there were one.
    async fn client(&self) -> leasehold::Client {
        self.site.client(&(route("far/**", "far") + &route("**", "near"))).await
    }
}

#[tokio::test]
async fn a_tier_that_is_down_at_start_has_no_fallback_and_is_used_when_it_returns() {
    let tiers = Tiers::start();
    tiers.proxy.refuse().unwrap();
    let client = tiers.client().await;
    let _near = client.mutex("near/1").unwrap().lock().await.unwrap();

    let far = client.mutex("far/1").unwrap();
    let error = far.lock_within(SECOND / 4).await.if_free().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{}", error.report());
    assert_eq!(tiers.site.locks_in("near").await, ["near/1"]);

    tiers.proxy.heal().unwrap();
    let _far = ask(async || far.lock().await).await;
    assert_eq!(tiers.site.locks_in("far").await, ["far/1"]);
}

#[tokio::test]
async fn a_tier_that_hangs_stops_no_lock_and_no_renewal_elsewhere() {
    let tiers = Tiers::start();
    let client = tiers.client().await;
    let lock = async |name| client.mutex(name).unwrap().ttl(15 * SECOND).lock().await.unwrap();
    // The two are due for renewal together.
    let (_far, near) = (lock("far/held").await, lock("near/held").await);

    tiers.proxy.hold_way(Way::ToServer);
    // These are more requests than a client has in flight at once.
    let stuck = (0..2500).map(|nth| client.mutex(&format!("far/{nth}")).unwrap());
    let stuck: Vec<_> = stuck.map(|mutex| tokio::spawn(async move { mutex.lock().await })).collect();
    within("the lock on the healthy tier is renewed", near.renewed(near.deadline())).await;
    assert!(near.is_valid());
    assert!(is_free(&client, "near/other").await);
    assert_eq!(tiers.site.locks_in("near").await, ["near/held"]);

    tiers.proxy.heal().unwrap();
    for call in stuck {
        drop(within("a call on the healed tier ends", call).await.unwrap().unwrap());
    }
}
