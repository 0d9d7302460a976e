//! Windows.

pub(crate) use std::net::TcpStream as Socket;
use std::net::{Ipv4Addr, TcpListener};
use std::os::windows::io::AsRawSocket;
pub(crate) use std::os::windows::io::RawSocket as Descriptor;
use std::sync::Once;
use std::sync::atomic::Ordering::SeqCst;

use pyo3::prelude::*;
use windows_sys::Win32::System::Console::{CTRL_BREAK_EVENT, CTRL_C_EVENT, SetConsoleCtrlHandler};

/// Windows has no fork.
pub(crate) fn prepare_for_forks() {}

pub(crate) fn prepare_signal_pipe() -> std::io::Result<()> {
    Ok(())
}

/// Counts Ctrl-C and Ctrl-Break. The newest console handler runs first, so this one precedes Python's.
#[pyfunction]
#[expect(unsafe_code, reason = "console handlers have only a C interface")]
pub(crate) fn count_stops(_signal: i32, _has_python_handler: bool) {
    static ONCE: Once = Once::new();
    // SAFETY: the handler lives as long as the process, because Python never unloads a module.
    ONCE.call_once(|| unsafe {
        SetConsoleCtrlHandler(Some(count), 1);
    });
}

/// Returns false, which passes the event on to the next handler.
extern "system" fn count(event: u32) -> i32 {
    if matches!(event, CTRL_C_EVENT | CTRL_BREAK_EVENT) {
        super::STOPS.fetch_add(1, SeqCst);
    }
    0
}

pub(crate) fn socket_pair() -> std::io::Result<(Socket, Socket)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let writer = Socket::connect(listener.local_addr()?)?;
    writer.set_nodelay(true)?;
    loop {
        // Another process may have connected to the port first, so accept connections until that of `writer` arrives.
        let (reader, peer) = listener.accept()?;
        if peer == writer.local_addr()? {
            return Ok((reader, writer));
        }
    }
}

pub(crate) fn descriptor(socket: &Socket) -> Descriptor {
    socket.as_raw_socket()
}
