//! Our reservations beside the released binary, which has no command for them. The library makes them, each call in a new client.

use std::time::Duration;

use leasehold::{IfFree, Query};
use serde_json::Value;

use super::fleet::Fleet;
use super::fleet::Version::{Current, Released};

const HOUR: Duration = Duration::from_secs(3600);

/// Runs `call` with a client that then ends, as a short-lived process does.
fn call<T>(fleet: &Fleet, call: impl AsyncFnOnce(&leasehold::Client) -> leasehold::Result<T>) -> T {
    let url = &fleet.urls[Current as usize];
    let file = url.strip_prefix("sqlite:").map(|file| format!("sqlite:{}", fleet.world.path(file).display()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = leasehold::connect(file.as_ref().unwrap_or(url)).await.unwrap();
        let result = call(&client).await.unwrap();
        client.shutdown(HOUR).await.unwrap();
        result
    })
}

/// A reservation keeps its token and its end through the released binary's tries and waits, before and after an extension.
pub(super) fn survive(fleet: &Fleet, info: &Value) {
    if info["at_least"] == false {
        return;
    }
    let name = "reserved".parse().unwrap();
    let token = call(fleet, async |client| client.mutex("reserved")?.reserve_within(HOUR, HOUR).await);
    let longest = call(fleet, async |client| Ok(client.info().reservation_max));
    for span in [HOUR, longest] {
        fleet.assert_busy(Released, "reserved", &[]);
        let waited = fleet.run(Released, "reserved", &["--wait", "500ms"], "true").end();
        assert_eq!(waited.code(), 75, "{waited:?}");
        let page = call(fleet, async |client| client.inspect(Query::exactly(&name)).await);
        let claim = &page.queue(&name).unwrap().claims[0];
        assert!(claim.token == Some(token) && claim.ttl_left > span - HOUR / 2, "{span:?}: {claim:?}");
        call(fleet, async |client| client.mutex("reserved")?.extend_reservation(token, longest).await);
    }
    let mut waiter = fleet.request(Released, "reserved", &[]);
    assert!(call(fleet, async |client| client.mutex("reserved")?.end_reservation(token).await));
    assert!(waiter.token() > token.get());
    waiter.release();

    // No client watches this one, so it must expire by the server's clock.
    call(fleet, async |client| client.mutex("expires")?.reserve_within(Duration::from_secs(3), HOUR).await);
    let is_free =
        || call(fleet, async |client| Ok(client.mutex("expires")?.try_lock().await.if_free()?.is_some()));
    let freed = (0..240).any(|_| {
        std::thread::sleep(Duration::from_millis(250));
        is_free()
    });
    assert!(freed, "the reservation has not expired for a client that only tries");
}
