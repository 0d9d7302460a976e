//! Handoffs within a client and between clients.

use leasehold_core::{Hint, Standing};
use leasehold_testkit::consul::Consul as Server;

use crate::support::*;

#[tokio::test]
async fn a_release_notifies_the_next_waiter_of_another_client() {
    let server = Server::start().unwrap();
    let (one, other) = (open_without_timers(&server.url()).await, open_without_timers(&server.url()).await);
    let (holder, next) = (claim("m", 1), claim("m", 2));
    let first = token(&one.join_one(&holder).await);
    assert_eq!(ahead(&other.join_one(&next).await), 1);
    let hint = other.hint(&next);
    one.release(&holder).await;
    let Hint::Held(second) = hint.await else { panic!("it is only told to look") };
    assert!(second > first);
    assert_eq!(token(&other.refresh_one(&next).await), second);
}

#[tokio::test]
async fn concurrent_repeats_of_a_join_create_one_queue_key() {
    let server = Server::start().unwrap();
    let (one, other) = (open_without_timers(&server.url()).await, open_without_timers(&server.url()).await);
    let (writer, reader) = (share("m", 1, (9, 9)), share("m", 2, (1, 9)));
    token(&one.join_one(&writer).await);
    let joins = (0..32).map(|_| other.join_one(&reader));
    for standing in futures_util::future::join_all(joins).await {
        assert_eq!(ahead(&standing), 1);
    }
    assert_eq!(server.keys("m/.leasehold/").unwrap().len(), 1);
    one.release(&writer).await;
    let given = within("it is held", other.hint(&reader)).await;
    assert!(matches!(given, Hint::Held(_)));
    other.release(&reader).await;
    let next = share("m", 3, (9, 9));
    token(&within("nobody is left", one.join_one(&next)).await);
}

/// These engines never poll, so a missed notification hangs the test.
#[tokio::test(flavor = "multi_thread")]
async fn a_join_that_races_with_a_release_is_notified() {
    const TURNS: u32 = 100;
    let server = Server::start().unwrap();
    for (name, clients, capacity) in [("mutex", 2, 1), ("permits", 4, 3)] {
        let mut all = Vec::new();
        for client in 0..clients {
            let engine = open_without_timers(&server.url()).await;
            all.push(tokio::spawn(async move {
                for turn in 0..TURNS {
                    let weight = 1 + (turn + client) % capacity;
                    let claim = share(name, u128::from(client * TURNS + turn + 1), (weight, capacity));
                    if let Standing::Queued { .. } = engine.join_one(&claim).await {
                        assert!(matches!(engine.hint(&claim).await, Hint::Held(_)));
                    }
                    engine.release(&claim).await;
                }
            }));
        }
        for turns in all {
            turns.await.unwrap();
        }
    }
}
