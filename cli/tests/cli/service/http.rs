//! HTTP/1.1 with one request on each connection.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use crate::support::BOUND;

/// Returns the status and the body of the response. An empty `bearer` is not sent.
pub(super) fn send(
    address: &str,
    method: &str,
    path: &str,
    bearer: &str,
    body: &str,
) -> io::Result<(u16, String)> {
    let mut stream = TcpStream::connect(address)?;
    let login = if bearer.is_empty() { String::new() } else { format!("\r\nAuthorization: Bearer {bearer}") };
    let headers =
        format!("Connection: close\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
    let request = format!("{method} {path} HTTP/1.1\r\nHost: {address}{login}\r\n{headers}\r\n\r\n{body}");
    stream.write_all(request.as_bytes())?;
    read_response(&stream)
}

fn read_response(stream: &TcpStream) -> io::Result<(u16, String)> {
    stream.set_read_timeout(Some(BOUND))?;
    let mut reader = BufReader::new(stream);
    let mut lines = reader.by_ref().lines();
    let mut next_line = || lines.next().ok_or(io::ErrorKind::UnexpectedEof)?;
    let status = next_line()?.split(' ').nth(1).unwrap().parse().unwrap();
    let mut length = 0;
    while let Some((name, value)) = next_line()?.split_once(": ") {
        if name.eq_ignore_ascii_case("content-length") {
            length = value.parse().unwrap();
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    Ok((status, String::from_utf8(body).unwrap()))
}
