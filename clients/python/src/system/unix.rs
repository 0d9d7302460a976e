//! Linux and macOS.

use std::os::fd::AsRawFd;
pub(crate) use std::os::fd::RawFd as Descriptor;
pub(crate) use std::os::unix::net::UnixStream as Socket;

pub(crate) use super::fork::prepare_for_forks;
pub(crate) use super::signal_pipe::prepare_signal_pipe;
pub(crate) use super::signals::count_stops;

pub(crate) fn socket_pair() -> std::io::Result<(Socket, Socket)> {
    Socket::pair()
}

pub(crate) fn descriptor(socket: &Socket) -> Descriptor {
    socket.as_raw_fd()
}
