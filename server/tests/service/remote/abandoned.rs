//! What becomes of a connection that the client gives up with a request unanswered.

#[cfg(target_os = "linux")]
use std::os::fd::{AsFd, OwnedFd};

use leasehold::{Client, Manner};
use leasehold_core::kit::socket::{Fate, Socket, Unanswered};
use leasehold_testkit::link::{Ending, Link};
use leasehold_testkit::requests::{One, claim, key, token};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use super::connect;
use crate::support::Service;

/// A client whose engine holds `held`, and whose open connections get no more replies.
async fn cut_off(service: &Service) -> (Link, Client) {
    let link = Link::before(service.address).unwrap();
    let client = connect(format!("{}?timeout=2s", link.addr())).await;
    token(&client.engine().join_one(claim("held", 1)).await);
    link.cut();
    (link, client)
}

#[tokio::test]
async fn an_unanswered_join_is_reset() {
    let service = Service::start().await;
    let (link, client) = cut_off(&service).await;
    drop(client.engine().try_join(claim("m", 2)).await);
    assert_eq!(link.ending().await.0, Ending::Reset);
}

#[tokio::test]
async fn an_unanswered_release_is_not_reset() {
    let service = Service::start().await;
    let (link, client) = cut_off(&service).await;
    drop(client.engine().try_leave(&key("held", 1), Manner::Release).await);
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
