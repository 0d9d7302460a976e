//! An address that is silent, or answers that it cannot serve, is skipped.

use std::net::{SocketAddr, TcpListener};

use leasehold_core::kit::ordered::Store;
use leasehold_core::{Engine, ErrorKind, Outcome, Query};
use leasehold_testkit::consul::Consul as Server;
use leasehold_testkit::mock::{HttpMock, response};

use crate::support::*;

type Reply = (u16, &'static str);

const LEADER: Reply = (200, r#""127.0.0.1:8300""#);
const RATE_LIMIT: Reply = (429, "RPC rate limit exceeded");
const NO_LEADER: Reply = (500, "No cluster leader");
const NO_SERVERS: Reply = (500, "No known Consul servers");
const BAD_GATEWAY: Reply = (502, "upstream is down");

/// An agent that answers `status/leader` with `leader`, and requests for keys and sessions with `other`.
fn agent(leader: Reply, other: Reply) -> SocketAddr {
    let mock = HttpMock::start(move |request| {
        let (status, body) = match request.uri().path() {
            "/v1/status/leader" => leader,
            "/v1/status/peers" if leader.0 == 200 => (200, r#"["a","b","c"]"#),
            _ => other,
        };
        response(status, body)
    });
    mock.addr()
}

#[tokio::test]
async fn an_address_that_never_answers_is_skipped() {
    let (server, silent) = (Server::start().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let url = format!("consul://{},{}?timeout=1h", silent.local_addr().unwrap(), server.addr());
    let engine = within("the second address is tried", open(&url)).await;
    token(&engine.join_one(&claim("m", 1)).await);
}

#[tokio::test]
async fn addresses_that_cannot_serve_are_skipped() {
    let server = Server::start().unwrap();
    let url = |agents: &[SocketAddr]| {
        let agents: Vec<_> = agents.iter().map(SocketAddr::to_string).collect();
        format!("consul://{},localhost:{}?timeout=2m", agents.join(","), server.port())
    };
    let mut down = [RATE_LIMIT, NO_SERVERS, BAD_GATEWAY].map(|reply| agent(reply, reply)).to_vec();
    down.push(agent((200, r#""""#), NO_LEADER));
    let holder = open(&url(&down)).await;
    token(&holder.join_one(&claim("m", 1)).await);
    // These agents report a leader, and fail only on later requests. A write is retried at the next address if it
    // certainly was not applied.
    let refusing = [RATE_LIMIT, NO_LEADER, NO_SERVERS].map(|reply| agent(LEADER, reply));
    token(&open(&url(&refusing)).await.join_one(&claim("other", 2)).await);
    let failing = [agent(LEADER, BAD_GATEWAY)];
    assert_eq!(claim_count(&open(&url(&failing)).await, "m").await, 1);
}

#[tokio::test]
async fn errors_carry_the_reason_of_the_server() {
    for reply in [RATE_LIMIT, NO_LEADER, NO_SERVERS, BAD_GATEWAY] {
        let engine = open(&format!("consul://{}?timeout=2m", agent(LEADER, reply))).await;
        let error = engine.try_join(&claim("m", 1)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert!(error.to_string().contains(reply.1), "{error}");
    }
    let [first, second] = [RATE_LIMIT, BAD_GATEWAY].map(|reply| agent(reply, reply));
    let error = try_open(&format!("consul://{first},{second}?timeout=2m")).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotApplied);
    assert!([RATE_LIMIT.1, BAD_GATEWAY.1].iter().all(|reason| error.to_string().contains(reason)), "{error}");
}

#[tokio::test]
async fn a_reply_from_a_proxy_has_an_unknown_outcome() {
    for reply in [(200, "{}"), (200, "<html>"), (403, "<html>"), (404, ""), (409, "{}"), (413, ""), (429, "")]
    {
        let engine = open(&format!("consul://{}?timeout=2m", agent(LEADER, reply))).await;
        for error in [
            engine.store().beat(&"session".into()).await.map(drop).unwrap_err(),
            engine.inspect(Query::exactly(&claim("m", 1).name), None).await.unwrap_err(),
            engine.inspect(Query { limit: 9, ..Query::default() }, None).await.unwrap_err(),
        ] {
            assert_eq!(
                (error.kind(), error.outcome()),
                (ErrorKind::Unavailable, Outcome::Unknown),
                "{error}"
            );
        }
    }
}
