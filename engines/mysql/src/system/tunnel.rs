//! TLS with leasehold's own certificate checks, for the certificates that the driver cannot verify.
//!
//! The driver accepts neither a rustls configuration nor an open stream. So it connects to a private Unix socket, and a task relays
//! that connection to the server over TLS. The login is sent only after the certificate has been verified.

use std::fs::Permissions;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use futures_util::future::try_join;
use mysql_async::{Conn, DriverError, Error, Opts, OptsBuilder, Result};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, split};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::system::KEEPALIVE;

/// The capability flag for TLS, in the second byte of the flags.
const CLIENT_SSL: u8 = 0x08;
/// The length of the request to start TLS, which consists of the first bytes of the login packet.
const SSL_REQUEST: usize = 32;
const OK: u8 = 0x00;
const ERR: u8 = 0xff;

/// Connects to `address`, and verifies the certificate for the host name in `opts`.
pub(crate) async fn connect(opts: &Opts, address: SocketAddr, config: Arc<ClientConfig>) -> Result<Conn> {
    let name = ServerName::try_from(opts.ip_or_hostname().to_owned()).map_err(io::Error::other)?;
    let (_directory, path, listener) = listen().map_err(|e| {
        let message = format!("cannot create the local socket that this certificate needs: {e}");
        Error::Other(format!("{message}; set `TMPDIR` to a writable directory with a short path").into())
    })?;
    let start = async {
        let (mut driver, _) = listener.accept().await?;
        if let Some(server) = handshake(&mut driver, address, name, config).await? {
            tokio::spawn(relay(driver, server));
        }
        Ok(())
    };
    let local = OptsBuilder::from_opts(opts.clone()).ssl_opts(None).socket(Some(path));
    Ok(try_join(start, Conn::new(local)).await?.1)
}

/// Listens on a socket that only this user can reach. Dropping the returned directory removes the socket.
fn listen() -> io::Result<(TempDir, String, UnixListener)> {
    let directory =
        tempfile::Builder::new().prefix("leasehold").permissions(Permissions::from_mode(0o700)).tempdir()?;
    let path = directory.path().join("mysql").display().to_string();
    let listener = UnixListener::bind(&path)?;
    Ok((directory, path, listener))
}

/// Forwards the server's greeting, starts TLS and forwards the driver's login. Returns `None` if the greeting is an error,
/// which the driver then reports.
async fn handshake(
    driver: &mut UnixStream,
    address: SocketAddr,
    name: ServerName<'static>,
    config: Arc<ClientConfig>,
) -> Result<Option<TlsStream<TcpStream>>> {
    let mut server = TcpStream::connect(address).await?;
    server.set_nodelay(true)?;
    SockRef::from(&server).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
    let (sequence, greeting) = read(&mut server).await?;
    write(driver, sequence, &greeting).await?;
    if greeting.first() == Some(&ERR) {
        return Ok(None);
    }
    if !offers_tls(&greeting) {
        return Err(DriverError::NoClientSslFlagFromServer.into());
    }
    let (_, mut login) = read(driver).await?;
    let request = login.get_mut(..SSL_REQUEST).ok_or(io::Error::from(io::ErrorKind::InvalidData))?;
    request[1] |= CLIENT_SSL;
    write(&mut server, 1, request).await?;
    let mut server = TlsConnector::from(config).connect(name, server).await?;
    write(&mut server, 2, &login).await?;
    Ok(Some(server))
}

/// Whether the server's greeting has the capability flag for TLS. The flags follow the server's version, its terminating
/// zero, and 13 more bytes.
fn offers_tls(greeting: &[u8]) -> bool {
    let flags = greeting.iter().position(|byte| *byte == 0).and_then(|end| greeting.get(end + 15));
    flags.is_some_and(|flags| flags & CLIENT_SSL != 0)
}

/// Copies in both directions until either side closes. The server has counted the request to start TLS and the driver has not, so
/// their sequence numbers differ by one until the login ends.
async fn relay(mut driver: UnixStream, server: TlsStream<TcpStream>) -> io::Result<u64> {
    let ((mut from_driver, mut to_driver), (mut from_server, mut to_server)) =
        (driver.split(), split(server));
    let requests = async {
        loop {
            match read(&mut from_driver).await? {
                // Sequence number 0 starts the first command, so the login is over and the numbers agree again.
                (0, payload) => break write(&mut to_server, 0, &payload).await?,
                (sequence, payload) => write(&mut to_server, sequence.wrapping_add(1), &payload).await?,
            }
        }
        copy(&mut from_driver, &mut to_server).await
    };
    let responses = async {
        loop {
            let (sequence, payload) = read(&mut from_server).await?;
            write(&mut to_driver, sequence.wrapping_sub(1), &payload).await?;
            if matches!(payload.first(), Some(&(OK | ERR))) {
                break copy(&mut from_server, &mut to_driver).await;
            }
        }
    };
    tokio::select! {
        ended = requests => ended,
        ended = responses => ended,
    }
}

/// Reads one packet, and returns its sequence number and its payload.
async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, Vec<u8>)> {
    let [low, middle, high, sequence] = stream.read_u32_le().await?.to_le_bytes();
    let mut payload = vec![0; u32::from_le_bytes([low, middle, high, 0]) as usize];
    stream.read_exact(&mut payload).await?;
    Ok((sequence, payload))
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), sequence: u8, payload: &[u8]) -> io::Result<()> {
    let [low, middle, high, ..] = payload.len().to_le_bytes();
    stream.write_all(&[&[low, middle, high, sequence], payload].concat()).await?;
    stream.flush().await
}
