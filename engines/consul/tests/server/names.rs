//! Names that are not plain: each is a lock of its own, and is shown as it was given.

use leasehold_core::{Engine, Query};
use leasehold_testkit::consul::Consul as Server;

use crate::world::*;

#[tokio::test]
async fn every_name_is_a_lock_of_its_own_and_shown_as_given() {
    let server = Server::start().unwrap();
    let client = client(&server.url(), LONG).await;
    let (long, slashes, wide) = ("x".repeat(255), "/".repeat(255), "é".repeat(127));
    let mut all = vec![
        "a",
        "a/",
        "a/b",
        "a//b",
        "a%2Fb",
        "a%252Fb",
        "%",
        "/",
        "//",
        ".",
        "..",
        "../a",
        "a/..",
        "a/./b",
        ".lock",
        "a/.lock",
        "a/.leasehold/b",
        ".leasehold",
        "a b",
        "a?b",
        "a#b",
        "a+b",
        "a&b=c",
        "日本",
        "😀",
        "\"'\\",
        "a-b",
        "a.b",
        "A",
        // What the server says when it refuses.
        "ACL",
        "invalid session",
        "lock delay",
        "Permission denied",
        &long,
        &slashes,
        &wide,
    ];
    let mut guards = Vec::new();
    for name in &all {
        let guard = client.mutex(name).unwrap().try_lock().await.unwrap();
        guards.push(guard.unwrap_or_else(|| panic!("{name:?} is held as another name")));
    }
    let engine = open(&server.url()).await;
    let mut behind = Vec::new();
    for (id, name) in (1..).zip(&all) {
        let claim = claim(name, id);
        assert_eq!(ahead(&engine.join_one(&claim).await), 1, "{name:?}");
        assert_eq!(standing(&engine, name).await, 2, "{name:?}");
        behind.push(claim);
    }
    all.sort_unstable();
    let names = async |prefix: &str, limit| {
        let page = engine.inspect(Query { prefix: prefix.to_owned(), limit, after: None }).await.unwrap();
        page.queues.iter().map(|queue| queue.name.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(names("", 100).await, all);
    for prefix in ["a", "a/", "a/.", "/", ".", "%", "é"] {
        let mut with: Vec<&str> = all.clone();
        with.retain(|name| name.starts_with(prefix));
        assert_eq!(names(prefix, 100).await, with, "{prefix:?}");
    }
    // In pages, they are the same.
    let (mut after, mut seen) = (None, Vec::new());
    loop {
        let query = Query { prefix: String::new(), after: after.take(), limit: 7 };
        let page = engine.inspect(query).await.unwrap();
        seen.extend(page.queues.iter().map(|queue| queue.name.to_string()));
        match page.next {
            Some(next) => after = Some(next),
            None => break,
        }
    }
    assert_eq!(seen, all);
    // A plain name is itself, and so other programs find it.
    let keys = server.keys("").unwrap();
    for plain in ["a/b/.lock", "日本/.lock", "a b/.lock"] {
        assert!(keys.iter().any(|key| key == plain), "{plain}");
    }
    for claim in &behind {
        engine.release(claim).await;
    }
    for guard in guards {
        guard.release().await.unwrap();
    }
    drop(engine);
    client.shutdown(BOUND).await.unwrap();
    drop(client);
    until("nothing is left", async || server.keys("").unwrap().is_empty()).await;
}
