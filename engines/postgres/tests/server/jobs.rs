//! Job records. The conformance suite checks their contract.

use leasehold_core::{Engine, Name, Query};
use leasehold_testkit::postgres::{Pooler, Postgres as Server};

use crate::support::*;

#[tokio::test]
async fn job_records_need_no_further_grant_and_survive_cleanup_and_a_crash() {
    let server = Server::start().unwrap();
    server.sql(RELEASED).unwrap();
    server.sql("TRUNCATE distributed_locks, leasehold_claim").unwrap();
    server.sql(&format!("CREATE USER clerk; {}", grants("clerk").concat())).unwrap();
    server.sql("ALTER ROLE clerk SET synchronous_commit = off").unwrap();
    let jobs = open(&server.url_of("clerk")).await.jobs().unwrap();
    let (name, record) = (Name::new(r"it's job: a\b").unwrap(), r#"{"host":"o'\\x"}"#);
    assert!(jobs.swap(&name, None, Some(record)).await.unwrap());
    assert!(!jobs.swap(&name, None, Some("other")).await.unwrap());
    assert_eq!(jobs.warning(&name).await.unwrap(), None);
    server.kill().unwrap();
    server.restart().unwrap();

    let pooler = Pooler::before(&server).unwrap();
    let engine = open(&pooler.url()).await;
    assert!(listed(&engine, 10).await.is_empty());
    assert_eq!(engine.setting(None).await.unwrap(), None);
    let (jobs, all) = (engine.jobs().unwrap(), Query { limit: 10, ..Query::default() });
    assert_eq!(jobs.list(&all, None).await.unwrap().records, [(name.clone(), record.to_owned())]);
    assert!(!jobs.swap(&name, None, None).await.unwrap());
    assert!(jobs.swap(&name, Some(record), Some("next")).await.unwrap());
    assert!(!jobs.swap(&name, Some(record), None).await.unwrap());
    assert!(jobs.swap(&name, Some("next"), None).await.unwrap());
    assert!(jobs.swap(&name, None, None).await.unwrap());
    assert_eq!(jobs.read(&name).await.unwrap(), None);

    server.sql("ALTER TABLE leasehold_claim SET UNLOGGED").unwrap();
    let jobs = open(&server.url()).await.jobs().unwrap();
    assert_says(&jobs.warning(&name).await.unwrap().unwrap(), "can lose job records");
}
