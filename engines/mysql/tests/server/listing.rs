//! How many rows a listing reads.

use leasehold_core::{Engine, Name, Query};
use leasehold_testkit::mariadb::MariaDb as Server;

use crate::support::*;

const LOCKS: u128 = 1500;

#[tokio::test]
async fn a_listing_reads_each_row_a_few_times() {
    let server = Server::start().unwrap();
    let (engine, mut conn) = (open(&server.url()).await, connect(&server).await);
    let claims: Vec<_> = (1..=LOCKS).map(|id| claim(&format!("order/{id:04}"), id)).collect();
    for claims in claims.chunks(100) {
        assert!(engine.join(claims).await.iter().all(Result::is_ok));
    }
    let mut rows_read = async || {
        status_counter(&mut conn, "Handler_read_next").await
            + status_counter(&mut conn, "Handler_read_rnd_next").await
    };
    let before = rows_read().await;
    let mut after = None;
    for claims in claims.chunks(20) {
        let page = engine.inspect(Query { prefix: "order/".into(), after, limit: 20 }, None).await.unwrap();
        assert!(page.queues.iter().map(|queue| &queue.name).eq(claims.iter().map(|claim| &claim.name)));
        after = page.next;
    }
    assert_eq!(after, None);
    let listed = rows_read().await;
    assert!(listed - before < 30 * LOCKS as u64, "{} rows", listed - before);
    let free = Name::new("order/").unwrap();
    let page = engine.inspect(Query::exactly(&free), None).await.unwrap();
    assert_eq!((page.queues, page.next), (Vec::new(), Some(free)));
    assert!(rows_read().await - listed < 100);
}
