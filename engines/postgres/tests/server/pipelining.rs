//! Behind a transaction pooler, a connection carries one request at a time.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use futures_util::FutureExt;
use futures_util::future::{join_all, try_join};
use leasehold_core::{Engine, Query};
use leasehold_testkit::postgres::{Pooler, Postgres as Server};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::support::*;

/// The relay never forwards a request with this text.
const STUCK: &str = "stuck-listing";

#[derive(Default)]
struct Relay {
    /// Messages that were sent before the previous request was answered.
    pipelined: AtomicUsize,
    is_stuck: AtomicBool,
}

impl Relay {
    /// Starts a relay in front of `port`, and returns the relay and its URL.
    async fn before(port: u16, url: &str) -> (Arc<Self>, String) {
        let (relay, listener) = (Arc::new(Self::default()), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let url = url.replace(&port.to_string(), &listener.local_addr().unwrap().port().to_string());
        let shared = relay.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(shared.clone().serve(client, port));
            }
        });
        (relay, format!("{url}?sslmode=disable&timeout=10m"))
    }

    async fn serve(self: Arc<Self>, mut client: TcpStream, port: u16) -> io::Result<((), ())> {
        let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        server.write_all(&message(&mut client, 4).await?).await?;
        let ((mut requests, mut client), (mut replies, mut server)) = (client.split(), server.split());
        let is_busy = AtomicBool::new(false);
        let up = async {
            loop {
                let bytes = message(&mut requests, 5).await?;
                self.pipelined.fetch_add(is_busy.fetch_or(b"QS".contains(&bytes[0]), SeqCst).into(), SeqCst);
                if String::from_utf8_lossy(&bytes).contains(STUCK) {
                    self.is_stuck.store(true, SeqCst);
                    return Ok(());
                }
                server.write_all(&bytes).await?;
            }
        };
        let down = async {
            loop {
                let bytes = message(&mut replies, 5).await?;
                is_busy.fetch_and(bytes[0] != b'Z', SeqCst);
                client.write_all(&bytes).await?;
            }
        };
        try_join(up, down).await
    }
}

/// Reads a message whose header ends with its length.
async fn message(from: &mut (impl AsyncRead + Unpin), header: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; header];
    from.read_exact(&mut bytes).await?;
    bytes.resize(header - 4 + u32::from_be_bytes(*bytes.last_chunk().unwrap()) as usize, 0);
    from.read_exact(&mut bytes[header..]).await?;
    Ok(bytes)
}

fn listing(prefix: &str) -> Query {
    Query { prefix: prefix.into(), after: None, limit: 10 }
}

#[tokio::test]
async fn requests_are_pipelined_only_without_a_pooler() {
    let server = Server::start().unwrap();
    drop(open(&server.url()).await);
    before_each("INSERT", &server, "IF NEW.lock_name LIKE 'bad%' THEN RAISE check_violation; END IF");
    let pooler = Pooler::before(&server).unwrap();
    for (port, url, pipelines) in [(server.port(), server.url(), true), (pooler.port(), pooler.url(), false)]
    {
        let (relay, url) = Relay::before(port, &url).await;
        let engine = open(&url).await;
        let task = async |id: u128| {
            drop(engine.inspect(listing(""), None).now_or_never());
            engine.try_join(claim(&format!("bad{id}"), 100 + id)).await.unwrap_err();
            let claim = claim(&format!("good{id}"), id);
            token(&engine.join_one(&claim).await);
            engine.setting(None).await.unwrap();
            token(&engine.look(&claim).await);
            engine.release(&claim).await;
        };
        within("all tasks end", join_all((1..=8).map(task))).await;
        assert_eq!(relay.pipelined.load(SeqCst) > 0, pipelines);
    }
}

#[tokio::test]
async fn a_renewal_overtakes_requests_that_block_the_connection() {
    let server = Server::start().unwrap();
    let pooler = Pooler::before(&server).unwrap();
    let (relay, url) = Relay::before(pooler.port(), &pooler.url()).await;
    let engine = open(&format!("{url}&max_connections=1")).await;
    let held = token(&engine.join_one(claim("m", 1)).await);
    let listings = [STUCK, "", ""].map(|prefix| tokio::spawn(engine.inspect(listing(prefix), None)));
    until("the listing is sent", async || relay.is_stuck.load(SeqCst)).await;
    assert_eq!(token(&within("the renewal is answered", engine.look(&key("m", 1))).await), held);
    assert!(listings.iter().all(|listing| !listing.is_finished()));
    assert_eq!(relay.pipelined.load(SeqCst), 0);
}
