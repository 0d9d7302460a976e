//! Job records.

use leasehold_core::job::RECORD_BYTES_MAX;
use leasehold_core::{Engine, ListingHandle, Name, Query};
use leasehold_mysql::SCHEMA;
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};
use mysql_async::prelude::Queryable;

use crate::support::*;

#[tokio::test]
async fn largest_records_need_no_extra_grant_and_are_not_locks() {
    let server = Server::start().unwrap();
    let mut grants = grants("guest");
    grants.retain(|grant| Flavour::chosen().unwrap() == Flavour::MariaDb || !grant.contains("MariaDB only"));
    server.run(&format!("CREATE USER guest; {}", *SCHEMA)).unwrap();
    server.run(&grants.join("\n")).unwrap();
    let url = format!("{}?timeout=60s", url_of(&server, "guest"));
    let jobs = open(&url).await.jobs().unwrap();
    let names = ["B", "a", "b"].map(|last| Name::new(&format!("{}{last}", "é".repeat(127))).unwrap());
    let record = "🔒".repeat(RECORD_BYTES_MAX / 4);
    for name in &names {
        assert!(jobs.swap(name, None, Some("first ")).await.unwrap());
        assert!(!jobs.swap(name, None, Some("second")).await.unwrap());
        assert!(!jobs.swap(name, Some("first"), None).await.unwrap());
        assert!(jobs.swap(name, Some("first "), Some("first ")).await.unwrap());
        assert!(jobs.swap(name, Some("first "), Some(&record)).await.unwrap());
    }

    // Connecting runs the cleanup.
    let engine = open(&url).await;
    assert_eq!(engine.names("", 10).await, [""; 0]);
    token(&engine.join_one(claim(names[0].as_str(), 1)).await);
    let first = jobs.list(&Query { prefix: "é".into(), after: None, limit: 2 }, None).await.unwrap();
    assert!(first.records.iter().map(|(name, _)| name).eq(&names[..2]));
    let rest = jobs.list(&Query { prefix: String::new(), after: first.next, limit: 2 }, None).await.unwrap();
    assert!(rest.records == [(names[2].clone(), record.clone())] && rest.next.is_none());

    assert!(jobs.swap(&names[0], Some(&record), None).await.unwrap());
    assert_eq!(jobs.read(&names[0]).await.unwrap(), None);
    assert!(jobs.read(&names[1]).await.unwrap() == Some(record));
}

#[tokio::test]
async fn each_statement_of_a_listing_examines_a_part_of_the_records() {
    const JOBS: usize = 20_000;
    let server = Server::start().unwrap();
    // This engine creates the tables. The next one connects after the log's settings have changed.
    drop(open(&server.url()).await);
    let insert = format!(
        "INSERT INTO leasehold_claim
         WITH RECURSIVE few (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM few WHERE n < 199),
              jobs (name) AS (SELECT CONCAT('order/', a.n * 200 + b.n) FROM few a, few b WHERE a.n * 200 < {JOBS})
         SELECT CONCAT(x'ff6a6f623a', UNHEX(SHA2(name, 256))), 1, '', '', 1, 1, 0, 0, 0, {}, 0, TRUE, FALSE, name, 'ran' FROM jobs",
        i64::MAX
    );
    server.run(&insert).unwrap();
    server
        .run("SET GLOBAL log_output = 'TABLE', GLOBAL slow_query_log = ON, GLOBAL long_query_time = 0")
        .unwrap();
    let engine = open(&format!("{}?timeout=60s", server.url())).await;
    let (jobs, query) =
        (engine.jobs().unwrap(), Query { prefix: "order/1999".into(), after: None, limit: 20 });
    for page in [jobs.list(&query, None).await, jobs.list(&query, Some(&ListingHandle::new())).await] {
        assert_eq!(page.unwrap().records.len(), 11);
    }
    let most = "SELECT MAX(rows_examined) FROM mysql.slow_log WHERE sql_text LIKE '%LEFT(owner, 255)%'";
    let most: usize = server.run(most).unwrap().parse().unwrap();
    assert!((11..JOBS / 2).contains(&most), "{most} rows");
    server.run("SET GLOBAL slow_query_log = OFF, GLOBAL innodb_flush_log_at_trx_commit = 0").unwrap();
    // New jobs must not push older ones out of a part.
    let mut conn = connect(&server).await;
    let adding = tokio::spawn(async move {
        let row = "(CONCAT(x'ff6a6f623a', UNHEX(SHA2(UUID(), 256))), 1, '', '', 1, 1, 0, 0, 0, ~0 >> 1, 0, TRUE, FALSE, 'new', 'ran')";
        let insert = format!("INSERT INTO leasehold_claim VALUES {}", [row; 8].join(","));
        for _ in 0..5000 {
            conn.query_drop(&insert).await.unwrap();
        }
    });
    for _ in 0..5 {
        let (mut query, handle, mut count) =
            (Query { limit: 1000, ..Query::default() }, ListingHandle::new(), 0);
        loop {
            let page = jobs.list(&query, Some(&handle)).await.unwrap();
            count += page.records.iter().filter(|(name, _)| name.as_str().starts_with("order/")).count();
            let Some(next) = page.next else { break };
            query.after = Some(next);
        }
        assert_eq!(count, JOBS);
    }
    adding.abort();
}
