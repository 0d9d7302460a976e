//! The documented events that break exclusion or the order of tokens, and how a fence responds to each.

use leasehold_core::{Engine, Guard};
use leasehold_fence::Memory as Fence;
use leasehold_testkit::consul::Consul as Server;
use leasehold_testkit::proxy::Proxy;

use crate::support::*;

/// Enters a fence as the first holder, the second, and the first again. For each refused entry, returns the highest
/// token that the fence had seen.
async fn fenced([first, second]: [&Guard; 2]) -> [Option<u64>; 3] {
    let fence = Fence::new();
    let mut results = [None; 3];
    for (result, guard) in results.iter_mut().zip([first, second, first]) {
        *result = fence.enter(guard).await.err().map(|stale| stale.seen);
    }
    results
}

/// Cuts a holder off from the server during an event that lets a second client acquire its lock. Returns both tokens
/// and the fence's results.
async fn two_holders(server: &Server, event: impl FnOnce()) -> ([u64; 2], [Option<u64>; 3]) {
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    let first = client(&format!("consul://{}", proxy.addr()), LONG).await;
    let second = client(&server.url(), LONG).await;
    // Raise the first holder's token well above the initial index.
    for _ in 0..100 {
        first.mutex("m").unwrap().lock().await.unwrap().release().await.unwrap();
    }
    let forgotten = first.mutex("m").unwrap().lock().await.unwrap();
    proxy.black_hole();
    event();
    let mutex = second.mutex("m").unwrap();
    let held = ask(async || mutex.lock().await).await;
    assert!(forgotten.is_valid() && held.is_valid());
    let results = fenced([&forgotten, &held]).await;
    proxy.heal().unwrap();
    within("the first hears of it", forgotten.lost()).await;
    assert!(held.is_valid());
    ([forgotten.token().get(), held.token().get()], results)
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_restore_a_fence_rejects_the_forgotten_holder() {
    let server = Server::start().unwrap();
    let snapshot = server.folder().join("snapshot").display().to_string();
    server.ctl(["snapshot", "save", &snapshot]).unwrap();
    let restore = || drop(server.ctl(["snapshot", "restore", &snapshot]).unwrap());
    let ([before, after], results) = two_holders(&server, restore).await;
    assert!(after > before, "{after} after {before}");
    assert_eq!(results, [None, None, Some(after)]);
}

/// A server in `-dev` mode keeps nothing on disk, so its Raft index restarts.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: over 10 s"]
async fn after_data_loss_a_fence_rejects_the_new_holder() {
    let server = Server::start().unwrap();
    let ([before, after], results) = two_holders(&server, || server.restart().unwrap()).await;
    assert!(after < before, "{after} after {before}");
    assert_eq!(results, [None, Some(before), None]);
}

#[tokio::test]
async fn a_single_server_reports_its_weaker_guarantees() {
    let (dev, durable) = (Server::start().unwrap(), Server::builder().durable().start().unwrap());
    let secret = Server::builder().tokens().start().unwrap();
    // This token may not read whether the server is in `-dev` mode.
    let token = secret.token("session_prefix \"\" { policy = \"write\" }").unwrap();
    let mut results = Vec::new();
    for url in [dev.url(), durable.url(), format!("consul://:{token}@{}", secret.addr())] {
        let engine = open(&url).await;
        let info = engine.info();
        results.push((info.durability, info.tokens_rise, info.warnings.clone()));
    }
    insta::assert_debug_snapshot!(results);
}
