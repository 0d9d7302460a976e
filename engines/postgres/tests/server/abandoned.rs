//! What becomes of a connection that the client gives up with a request unanswered.

#[cfg(target_os = "linux")]
use std::os::fd::{AsFd, OwnedFd};

use leasehold_core::Manner;
use leasehold_core::kit::socket::{Fate, Socket, Unanswered};
use leasehold_postgres::Postgres;
use leasehold_testkit::link::{Ending, Link};
use leasehold_testkit::postgres::{Pooler, Postgres as Server};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use crate::advisory;
use crate::support::*;

fn url(server: &Server, link: &Link) -> String {
    format!("{}?timeout=2s", server.url().replace(&server.addr().to_string(), &link.addr().to_string()))
}

/// An engine that holds `held` and has released another lock, and whose requests get no reply from now on.
async fn cut_off(server: &Server) -> (Link, Postgres) {
    let link = Link::before(server.addr()).unwrap();
    let engine = open(&url(server, &link)).await;
    token(&engine.join_one(claim("released", 1)).await);
    engine.release(&key("released", 1)).await;
    token(&engine.join_one(claim("held", 2)).await);
    link.cut();
    (link, engine)
}

#[tokio::test]
async fn an_unanswered_join_is_reset() {
    let server = Server::start().unwrap();
    let (link, engine) = cut_off(&server).await;
    engine.try_join(claim("m", 3)).await.unwrap_err();
    assert_eq!(link.ending().await.0, Ending::Reset);
}

/// If an outage lost the reset, a server that does not probe the session would keep it for hours.
#[tokio::test]
async fn an_unanswered_join_is_reset_only_if_the_server_probes_the_session() {
    for (idle, expected) in [("7200", Ending::Closed), ("120", Ending::Reset)] {
        // With this timeout, the session leaves the server's keepalive settings as they are.
        let server = Server::builder().option("tcp_user_timeout", "30000");
        let server = server.option("tcp_keepalives_idle", idle).start().unwrap();
        let (link, engine) = cut_off(&server).await;
        engine.try_join(claim("m", 3)).await.unwrap_err();
        assert_eq!(link.ending().await.0, expected, "tcp_keepalives_idle = {idle}");
    }
}

/// The server's probes reach only the pooler.
#[tokio::test]
async fn an_unanswered_join_is_not_reset_behind_a_pooler() {
    let server = Server::start().unwrap();
    for mode in ["transaction", "session"] {
        let pooler = Pooler::with(&server, &format!("pool_mode = {mode}")).unwrap();
        let link = Link::before(pooler.addr()).unwrap();
        let url = pooler.url().replace(&pooler.addr().to_string(), &link.addr().to_string());
        let engine = open(&format!("{url}?timeout=2s")).await;
        token(&engine.join_one(claim(mode, 1)).await);
        link.cut();
        engine.try_join(claim("m", 2)).await.unwrap_err();
        assert_eq!(link.ending().await.0, Ending::Closed, "{mode}");
    }
}

#[tokio::test]
async fn an_unanswered_release_is_not_reset() {
    let server = Server::start().unwrap();
    let (link, engine) = cut_off(&server).await;
    engine.try_leave(&key("held", 2), Manner::Release).await.unwrap_err();
    assert_eq!(link.ending().await.0, Ending::Closed);
}

#[tokio::test]
async fn an_unanswered_release_beside_a_join_is_not_reset() {
    let server = Server::start().unwrap();
    let (link, engine) = cut_off(&server).await;
    let held = key("held", 2);
    let (left, joined) =
        tokio::join!(engine.try_leave(&held, Manner::Release), engine.try_join(claim("m", 3)));
    assert!(left.is_err() && joined.is_err());
    assert_eq!(link.ending().await.0, Ending::Closed);
}

/// Without earlier probes, the server would keep a session for hours if its reset is lost. A frozen client answers no probe, and
/// must still keep its session for as long as the server's own settings allow.
#[tokio::test]
async fn the_server_probes_an_idle_session_sooner_and_gives_up_no_sooner() {
    for ([idle, interval, count, user_timeout], expected) in [
        (["7200", "75", "9", "0"], "63 63 125"),
        (["300", "30", "2", "0"], "10 10 36"),
        (["5", "3", "2", "0"], "5 3 2"),
        (["7200", "75", "9", "30000"], "7200 75 9"),
    ] {
        let server = Server::builder()
            .option("tcp_keepalives_idle", idle)
            .option("tcp_keepalives_interval", interval)
            .option("tcp_keepalives_count", count)
            .option("tcp_user_timeout", user_timeout)
            .start()
            .unwrap();
        let engine = open(&server.url()).await;
        let note = "RAISE LOG 'probes: % % %.', current_setting('tcp_keepalives_idle'),
                    current_setting('tcp_keepalives_interval'), current_setting('tcp_keepalives_count')";
        before_each("INSERT", &server, note);
        token(&engine.join_one(claim("m", 1)).await);
        assert_says(&server.log(), &format!("probes: {expected}."));
    }
}

#[tokio::test]
async fn a_session_of_advisory_locks_is_not_reset() {
    let server = Server::start().unwrap();
    let link = Link::before(server.addr()).unwrap();
    let engine = advisory::try_open(&advisory::of(&url(&server, &link))).await.unwrap();
    token(&engine.join_one(claim("held", 1)).await);
    link.cut();
    engine.try_join(claim("m", 2)).await.unwrap_err();
    drop(engine);
    assert_eq!(link.ending().await.0, Ending::Closed);
}

/// Writes a request to a new connection whose packets are lost, and drops that connection. The returned duplicate of the socket
/// keeps it open, as a forked child does.
#[cfg(target_os = "linux")]
async fn write_into_outage(fate: Fate) -> (Link, OwnedFd) {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let link = Link::before(server.local_addr().unwrap()).unwrap();
    let (stream, unanswered) = (TcpStream::connect(link.addr()).await.unwrap(), Unanswered::default());
    let duplicate = stream.as_fd().try_clone_to_owned().unwrap();
    let mut socket = Socket::new(stream, unanswered.clone());
    server.accept().await.unwrap();
    link.cut();
    link.lose_packets(true);
    drop(unanswered.add(fate));
    socket.write_all(b"request").await.unwrap();
    assert!(link.has_bytes_under_way());
    (link, duplicate)
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_release_just_before_the_close_survives_a_lost_packet() {
    let (link, duplicate) = write_into_outage(Fate::Deliver).await;
    drop(duplicate);
    link.lose_packets(false);
    assert_eq!(link.ending().await, (Ending::Closed, b"request".to_vec()));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_join_is_discarded_although_a_forked_child_has_the_socket() {
    let (link, _duplicate) = write_into_outage(Fate::Discard).await;
    link.sender_gives_up().await;
}
