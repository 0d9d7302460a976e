//! Ending a session that is another client's.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::PATIENCE;

/// Closes a session as its own client would: takes it over, which needs its password, and asks for its end.
pub(super) fn end(addr: SocketAddr, id: u64) -> io::Result<()> {
    // The version, the last change seen, how long the session may be silent.
    let mut connect = [&[0; 12][..], &10_000_u32.to_be_bytes()].concat();
    connect.extend(id.to_be_bytes());
    connect.extend(16_u32.to_be_bytes());
    connect.extend(password(id));
    let close = [1_i32.to_be_bytes(), (-11_i32).to_be_bytes()].concat();
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    for request in [connect, close] {
        stream.write_all(&(request.len() as u32).to_be_bytes())?;
        stream.write_all(&request)?;
    }
    stream.read_to_end(&mut Vec::new()).map(drop)
}

/// The server draws it from the id, with Java's `Random`.
fn password(id: u64) -> [u8; 16] {
    const FACTOR: u64 = 0x5_DEEC_E66D;
    let mut state = id ^ 0xB341_5C00 ^ FACTOR;
    let mut password = [0; 16];
    for word in password.chunks_mut(4) {
        state = state.wrapping_mul(FACTOR).wrapping_add(11) % (1 << 48);
        word.copy_from_slice(&((state >> 16) as u32).to_le_bytes());
    }
    password
}
