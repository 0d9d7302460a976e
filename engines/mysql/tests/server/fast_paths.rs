//! Both engines behind a proxy that breaks one of their fast paths, and the statements that they send as text.

use std::net::SocketAddr;

use leasehold_core::claim::Refresh;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Claim, Engine, Query};
use leasehold_mysql::getlock::{Config, GetLock};
use leasehold_testkit::fast_paths::{Fault, Filter, are_never_the_only_way};
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};

use crate::support::*;
use crate::tries::{BUSY, try_one};

/// A packet with a wrong sequence number.
const GARBLED: &[u8] = b"\x01\0\0\x63\0";

fn url(addr: SocketAddr) -> String {
    format!("mysql://root@{addr}/leasehold?sslmode=disable")
}

async fn check(flavour: Flavour, cases: [(&'static str, bool); 3]) {
    let server = Server::builder().flavour(flavour).start().unwrap();
    for case in cases {
        let open = async |addr, env| try_open_in(&url(addr), env).await.unwrap();
        are_never_the_only_way(server.addr(), case, GARBLED, open).await;
    }
}

#[tokio::test]
async fn a_broken_fast_path_is_not_the_only_way_on_mariadb() {
    let cases =
        [("RETURNING", false), ("SELECT LASTVAL(leasehold_token), ''", true), ("owner_id LIKE ?", false)];
    check(Flavour::MariaDb, cases).await;
}

#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn a_broken_fast_path_is_not_the_only_way_on_mysql() {
    check(
        Flavour::MySql,
        [("CALL leasehold_take", false), ("CALL leasehold_take", true), ("DELETE l, c", false)],
    )
    .await;
}

#[tokio::test]
async fn a_prepared_get_lock_is_not_the_only_way() {
    let server = Server::start().unwrap();
    let open = async |addr, env| {
        let url = EngineUrl::parse(&url(addr).replace("mysql:", "mysql+getlock:")).unwrap();
        GetLock::open(Config::from_url(url).unwrap(), env).await.unwrap()
    };
    are_never_the_only_way(server.addr(), ("GET_LOCK(?", true), GARBLED, open).await;
}

#[tokio::test]
async fn a_broken_statement_for_many_locks_is_not_the_only_way() {
    let server = Server::start().unwrap();
    let faults = [Fault::Refuse, Fault::Answer(b"")];
    let cases = ["RETURNING", "CALL leasehold_renew"].map(|words| faults.map(|fault| (words, fault)));
    for (case, (words, fault)) in (1..).zip(cases.into_iter().flatten()) {
        let filter = Filter::before(server.addr(), words);
        // The clock is stopped, so that the pause lasts until the requests are repeated.
        let engine =
            try_open_in(&url(filter.addr), leasehold_testkit::wakeups::frozen_clock()).await.unwrap();
        filter.set(Some(fault));
        let claims: Vec<Claim> =
            (0..16).map(|nth| claim(&format!("{case}/{nth}"), case * 100 + nth)).collect();
        let mut joined = engine.join(&claims).await;
        if matches!((words, fault), ("RETURNING", Fault::Answer(_))) {
            assert!(joined.iter().all(|answer| answer.as_ref().unwrap_err().is_transient()), "{joined:?}");
            joined = engine.join(&claims).await;
        }
        let renewals: Vec<_> =
            claims.iter().map(|claim| Refresh { claim: claim.key(), ttl: claim.ttl, raise: None }).collect();
        for (joined, renewed) in joined.into_iter().zip(engine.refresh(&renewals).await) {
            assert_eq!(token(&joined.unwrap()), token(&renewed.unwrap()));
        }
        assert_eq!(filter.set(None), 1, "{words}");
    }
}

async fn names_and_owners_stay_data(flavour: Flavour) {
    let builder = Server::builder().flavour(flavour).option("character-set-server", "gbk");
    let server = builder.option("sql-mode", "NO_BACKSLASH_ESCAPES,ANSI_QUOTES").start().unwrap();
    let engine = open(&server.url()).await;
    for (id, name) in (1..).step_by(2).zip(["'); DROP TABLE distributed_locks; --", "\\'?\"", "縗'🔒"]) {
        let mut hostile = claim(name, id);
        hostile.meta.owner = "o'\\?\"); --".into();
        token(&try_one(&engine, hostile.clone()).await);
        assert_eq!(try_one(&engine, Claim { id: claim(name, id + 1).id, ..hostile.clone() }).await, BUSY);
        let page = engine.inspect(Query::exactly(&hostile.name), None).await.unwrap();
        assert_eq!((&page.queues[0].name, &page.queues[0].claims[0].meta), (&hostile.name, &hostile.meta));
    }
}

#[tokio::test]
async fn names_and_owners_stay_data_on_mariadb() {
    names_and_owners_stay_data(Flavour::MariaDb).await;
}

#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn names_and_owners_stay_data_on_mysql() {
    names_and_owners_stay_data(Flavour::MySql).await;
}
