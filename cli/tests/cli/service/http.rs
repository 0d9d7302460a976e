//! HTTP/1.1 with one request on each connection.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use crate::world::BOUND;

/// A request or a response.
pub(super) struct Message {
    /// The words of the first line.
    pub(super) start: Vec<String>,
    /// By their names in lower case.
    pub(super) headers: HashMap<String, String>,
    pub(super) body: String,
}

impl Message {
    pub(super) fn read(stream: &TcpStream) -> io::Result<Self> {
        stream.set_read_timeout(Some(BOUND))?;
        let mut reader = BufReader::new(stream);
        let mut lines = reader.by_ref().lines();
        let start =
            lines.next().ok_or(io::ErrorKind::UnexpectedEof)??.split(' ').map(str::to_owned).collect();
        let mut headers = HashMap::new();
        while let Some((name, value)) = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??.split_once(": ") {
            headers.insert(name.to_lowercase(), value.to_owned());
        }
        let mut body = vec![0; headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
        reader.read_exact(&mut body)?;
        Ok(Self { start, headers, body: String::from_utf8(body).unwrap() })
    }
}

/// Writes a message. `head` is its first line and any further headers.
pub(super) fn write(mut stream: &TcpStream, head: &str, body: &str) -> io::Result<()> {
    let headers =
        format!("Connection: close\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n{headers}\r\n\r\n{body}").as_bytes())
}

/// Returns the status and the body of the response. An empty `bearer` is not sent.
pub(super) fn send(
    address: &str,
    method: &str,
    path: &str,
    bearer: &str,
    body: &str,
) -> io::Result<(u16, String)> {
    let stream = TcpStream::connect(address)?;
    let login = if bearer.is_empty() { String::new() } else { format!("\r\nAuthorization: Bearer {bearer}") };
    write(&stream, &format!("{method} {path} HTTP/1.1\r\nHost: {address}{login}"), body)?;
    let response = Message::read(&stream)?;
    Ok((response.start[1].parse().unwrap(), response.body))
}
