//! Hosted services that speak MySQL's protocol, played by a proxy in front of a real server.

use leasehold_core::{Engine, ErrorKind, Outcome};
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};
use leasehold_testkit::proxy::mysql::{Relay, Rule};

use crate::getlock;
use crate::proxy::refusing_proxy;
use crate::support::*;

/// PlanetScale documents that it supports no form of stored routines, but not with which error it refuses them.
#[tokio::test]
async fn a_server_without_stored_procedures_is_refused_for_that_and_not_for_its_name() {
    let server = Server::builder()
        .flavour(Flavour::MariaDb)
        .option("version", "10.11.0-MariaDB-Vitess")
        .start()
        .unwrap();
    let refusal = async |words, code| {
        let proxy = refusing_proxy(server.addr(), words, code);
        let error = try_open(&format!("mysql://root@{proxy}/leasehold?sslmode=disable")).await.unwrap_err();
        assert!(error.to_string().contains("syntax error at position 17"), "{error}");
        (error.kind(), error.to_string().contains("needs stored procedures"))
    };
    assert_eq!(refusal("CREATE TABLE", 1105).await, (ErrorKind::Unexpected, false));
    assert_eq!(refusal(" PROCEDURE ", 1044).await, (ErrorKind::Denied, false));
    for code in [1064, 1105, 1235] {
        assert_eq!(refusal(" PROCEDURE ", code).await, (ErrorKind::Unsupported, true), "{code}");
    }
    token(&open(&server.url()).await.join_one(claim("m", 1)).await);
    // The tables were imported from another server, without the procedures.
    server.run("DROP PROCEDURE leasehold_work").unwrap();
    assert_eq!(refusal(" PROCEDURE ", 1105).await, (ErrorKind::Unsupported, true));
}

/// What proxies send while they cannot reach the server, and what Aurora sends when it restarts under an open connection.
const OUTAGES: [(u16, &str); 9] = [
    (9001, "Max connect timeout reached while reaching hostgroup 0 after 10000ms"),
    (9002, "Max connect failure while reaching hostgroup 0"),
    (9004, "Detected offline server prior to statement execution"),
    (2003, "Can't connect to MySQL server on 'db'"),
    (2006, "MySQL server has gone away"),
    (2013, "Lost connection to MySQL server during query"),
    (1907, "Query execution was interrupted, query_timeout exceeded"),
    (9501, "Timed-out waiting to acquire database connection"),
    (1105, "The last transaction was aborted due to Seamless Scaling. Please retry."),
];

/// The kind and outcome of the errors with which both engines fail to connect under this rule.
async fn connecting_under(relay: &Relay, rule: Rule) -> [(ErrorKind, Outcome); 2] {
    relay.play_only(&[rule]);
    let session_locks = getlock::try_open(&getlock::getlock_url(&relay.url())).await.unwrap_err();
    [try_open(&relay.url()).await.unwrap_err(), session_locks].map(|error| (error.kind(), error.outcome()))
}

#[tokio::test]
async fn only_a_temporary_refusal_of_a_new_connection_is_transient() {
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr()).await.unwrap();
    let temporary = OUTAGES.map(|(code, message)| (code, message, ErrorKind::Unavailable));
    let permanent = [
        (1045, "ProxySQL Error: Access denied for user 'root'", ErrorKind::Denied),
        (1049, "Unknown database 'leasehold'", ErrorKind::InvalidInput),
        (1105, "Unknown error", ErrorKind::Unexpected),
        (
            9006,
            "ProxySQL Error: connection is locked to hostgroup 0 but trying to reach 1",
            ErrorKind::Unsupported,
        ),
    ];
    for (code, message, kind) in temporary.into_iter().chain(permanent) {
        for rule in [Rule::RefuseLogins(code, message), Rule::RefuseRequests(code, message)] {
            assert_eq!(connecting_under(&relay, rule).await, [(kind, Outcome::NotApplied); 2], "{rule:?}");
        }
    }
}

/// The proxy may have lost its server after the commit.
#[tokio::test]
async fn an_outage_leaves_the_outcome_of_a_request_unknown() {
    async fn check(engine: impl Engine, relay: &Relay, kind: &str) {
        for (id, (code, message)) in (10..).step_by(10).zip(OUTAGES) {
            token(&engine.join_one(claim(&format!("{kind}/before{id}"), id)).await);
            relay.play_only(&[Rule::RefuseRequests(code, message)]);
            let claim = claim(&format!("{kind}/{id}"), id + 1);
            let error = engine.try_join(claim.clone()).await.unwrap_err();
            assert_eq!(
                (error.is_transient(), error.outcome()),
                (true, Outcome::Unknown),
                "{kind}: {error:?}"
            );
            relay.play_only(&[]);
            token(&ask(async || engine.try_join(claim.clone()).await).await);
        }
    }
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr()).await.unwrap();
    check(open(&relay.url()).await, &relay, "table").await;
    check(getlock::try_open(&getlock::getlock_url(&relay.url())).await.unwrap(), &relay, "getlock").await;
}
