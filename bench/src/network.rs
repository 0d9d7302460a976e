//! A TCP proxy that delays each reply, as the network between a program and its server does.
//!
//! The testkit's proxy can delay too, but tokio's timers round up to whole milliseconds. This one sleeps in a thread.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use leasehold_core::Clock;
use leasehold_core::clock::BootClock;

/// Starts a proxy in front of `server`, and returns its address. It runs until the process exits.
pub(crate) fn delay_replies(server: SocketAddr, delay: Duration) -> io::Result<SocketAddr> {
    // By default, Linux may end a sleep 50 µs late. Threads inherit this setting from the main thread.
    fs::write("/proc/self/timerslack_ns", "1")?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // After an error the connection is closed, which the client reports.
            thread::spawn(move || relay(&client, &TcpStream::connect(server)?, delay));
        }
    });
    Ok(address)
}

/// Replies are read and written by separate threads, so a reply that waits does not add to the delay of the next one.
fn relay(mut client: &TcpStream, mut server: &TcpStream, delay: Duration) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (sender, replies) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(move || {
            let _ = io::copy(&mut client, &mut server);
            server.shutdown(Shutdown::Both)
        });
        scope.spawn(move || {
            let mut buffer = [0; 16 * 1024];
            while let Ok(length @ 1..) = server.read(&mut buffer) {
                let _ = sender.send((BootClock.now() + delay, buffer[..length].to_vec()));
            }
        });
        let written = replies.iter().try_for_each(|(due, bytes)| {
            thread::sleep(due.since(BootClock.now()));
            client.write_all(&bytes)
        });
        client.shutdown(Shutdown::Both).and(written)
    })
}
