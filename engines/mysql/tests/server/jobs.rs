//! Job records.

use leasehold_core::job::RECORD_BYTES_MAX;
use leasehold_core::{Engine, Name, Query};
use leasehold_mysql::SCHEMA;
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};

use crate::support::*;

#[tokio::test]
async fn largest_records_need_no_extra_grant_and_are_not_locks() {
    let server = Server::start().unwrap();
    let mut grants = grants("guest");
    grants.retain(|grant| Flavour::chosen().unwrap() == Flavour::MariaDb || !grant.contains("MariaDB only"));
    server.run(&format!("CREATE USER guest; {SCHEMA}")).unwrap();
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
    let first = jobs.list(&Query { prefix: "é".into(), after: None, limit: 2 }).await.unwrap();
    assert!(first.records.iter().map(|(name, _)| name).eq(&names[..2]));
    let rest = jobs.list(&Query { prefix: String::new(), after: first.next, limit: 2 }).await.unwrap();
    assert!(rest.records == [(names[2].clone(), record.clone())] && rest.next.is_none());

    assert!(jobs.swap(&names[0], Some(&record), None).await.unwrap());
    assert_eq!(jobs.read(&names[0]).await.unwrap(), None);
    assert!(jobs.read(&names[1]).await.unwrap() == Some(record));
}
