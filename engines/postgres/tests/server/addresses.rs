//! If one of the URL's servers is unusable, the client tries the next.

use std::net::SocketAddr;

use leasehold_testkit::postgres::Postgres as Server;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::support::*;

/// A server that answers every login with this error.
async fn rejecting(state: &str, message: &str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let fields = format!("SFATAL\0VFATAL\0C{state}\0M{message}\0\0");
    let reply = [b"E", &(fields.len() as u32 + 4).to_be_bytes()[..], fields.as_bytes()].concat();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let length = client.read_u32().await.unwrap();
            client.read_exact(&mut vec![0; length as usize - 4]).await.unwrap();
            client.write_all(&reply).await.unwrap();
        }
    });
    address
}

#[tokio::test]
async fn silent_starting_and_full_servers_are_skipped() {
    let server = Server::start().unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let starting = rejecting("57P03", "the database system is starting up").await;
    let full = rejecting("53300", "sorry, too many clients already").await;
    let url = format!(
        "postgres://leasehold@{},{starting},{full},localhost:{}/postgres?timeout=20s",
        silent.local_addr().unwrap(),
        server.port()
    );
    token(&open(&url).await.join_one(claim("m", 1)).await);
}

#[tokio::test]
async fn the_error_has_the_reason_of_every_address() {
    let starting = rejecting("57P03", "the database system is starting up").await;
    let full = rejecting("53300", "sorry, too many clients already").await;
    let message = refused(&format!("postgres://leasehold@{starting},{full}/postgres?timeout=60s")).await;
    assert_says(&message, "is starting up");
    assert_says(&message, "too many clients");
}
