//! How lock names map to keys.

use leasehold_testkit::consul::Consul as Server;
use leasehold_testkit::names;

use crate::support::*;

#[tokio::test]
async fn plain_names_stay_unescaped_and_releases_delete_all_keys() {
    let server = Server::start().unwrap();
    let (one, two) = (open_without_timers(&server.url()).await, open_without_timers(&server.url()).await);
    let mut claims = Vec::new();
    for (id, name) in (1..).zip(names::unusual()) {
        let (holder, waiter) = (claim(&name, id), claim(&name, 1000 + id));
        token(&one.join_one(&holder).await);
        ahead(&two.join_one(&waiter).await);
        claims.push((holder, waiter));
    }
    // Other programs must find these locks under their unescaped names.
    let keys = server.keys("").unwrap();
    for plain in ["a/b/.lock", "日本/.lock", "a b/.lock"] {
        assert!(keys.iter().any(|key| key == plain), "{plain}");
    }
    for (holder, waiter) in &claims {
        two.release(waiter).await;
        one.release(holder).await;
    }
    drop((one, two));
    until("nothing is left", async || server.keys("").unwrap().is_empty()).await;
}
