//! Helpers that speak HTTP directly on a TCP connection.

use std::io::Write;

use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;

use crate::support::{Service, within};

pub(super) const INFO: &str = "GET /v1/info HTTP/1.1\r\nhost: localhost\r\n\r\n";

/// Connects and sends without yielding, so that the bytes have arrived before any timeout of the service starts.
pub(super) fn connect(service: &Service, bytes: &str) -> TcpStream {
    let mut stream = std::net::TcpStream::connect(service.address).unwrap();
    stream.write_all(bytes.as_bytes()).unwrap();
    stream.set_nonblocking(true).unwrap();
    TcpStream::from_std(stream).unwrap()
}

/// The head of a POST request. Each of the further `headers` ends with CRLF.
pub(super) fn head(path: &str, headers: &str, length: usize) -> String {
    format!(
        "POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n{headers}\r\n"
    )
}

pub(super) fn post(path: &str, headers: &str, body: &Value) -> String {
    let body = body.to_string();
    head(path, headers, body.len()) + &body
}

/// Reads one response, checks its status, and returns its body.
pub(super) async fn expect(stream: &mut (impl AsyncRead + Unpin), status: u16) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(within(stream.read_u8()).await.expect("the connection closed without a response").into());
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    within(stream.read_exact(&mut body)).await.unwrap();
    let body = String::from_utf8(body).unwrap();
    assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{head}{body}");
    body
}

/// Waits until the service closes the connection without sending more.
pub(super) async fn expect_close(stream: &mut TcpStream) {
    let read = within(stream.read_u8()).await;
    assert!(read.is_err(), "the service sent {read:?}");
}
