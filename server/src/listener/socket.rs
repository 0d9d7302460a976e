//! The listening socket, and the limit on open files.

use std::io;
use std::net::SocketAddr;

use leasehold::Result;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::net::{TcpListener, TcpSocket};

use crate::config::Config;
use crate::config::files::refusal;

/// How many connections may wait to be accepted. The kernel lowers it to `net.core.somaxconn`.
const BACKLOG: u32 = 65_535;

/// The size of the kernel's send buffer for each connection. By default, the buffer grows to megabytes for a client that does not
/// read.
const SEND_BUFFER_BYTES: u32 = 128 * 1024;

/// The number of file descriptors that are reserved for the engine and for reading files.
const FILES_RESERVED: u64 = 512;

/// Returns the socket, and its address with the port filled in.
pub(crate) fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr)> {
    listen(address).map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::AddrInUse => "stop the program that uses it, or give `--listen` another port",
            io::ErrorKind::PermissionDenied => "give `--listen` a port above 1023",
            _ => "give `--listen` an address of this machine",
        };
        refusal(&format!("cannot listen on {address}: {error}; {remedy}"))
    })
}

fn listen(address: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // A restart must not wait for the connections of the previous process to leave TIME_WAIT.
    socket.set_reuseaddr(true)?;
    // Accepted connections inherit this size.
    socket.set_send_buffer_size(SEND_BUFFER_BYTES)?;
    socket.bind(address)?;
    let bound = socket.local_addr()?;
    Ok((socket.listen(BACKLOG)?, bound))
}

/// Raises the soft limit on open files as far as the connections need, and lowers the limit on connections if that is not possible.
pub(crate) fn fit_file_limit(config: &mut Config) {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return };
    let wanted = config.limits.connections;
    let needed = (wanted as u64).saturating_add(FILES_RESERVED);
    let raised = needed.clamp(soft, hard);
    let files = setrlimit(Resource::RLIMIT_NOFILE, raised, hard).map_or(soft, |()| raised);
    let allowed = connections_within(files);
    if allowed < wanted {
        config.limits.connections = allowed;
        let line = format!(
            "the process may open {files} files, so it takes {allowed} connections instead of {wanted}; \
             raise `ulimit -n` or `LimitNOFILE` to {needed}, or lower `--max-connections`"
        );
        (config.log)(log::Level::Warn, &line);
    }
}

fn connections_within(files: u64) -> usize {
    usize::try_from(files - FILES_RESERVED.min(files / 2)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_low_file_limit_is_shared_with_the_engine() {
        assert_eq!([64, 1024, 4096].map(super::connections_within), [32, 512, 3584]);
    }
}
