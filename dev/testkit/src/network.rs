//! What members of a cluster call each other through, so that one of them can be taken away from the others.
//!
//! They all call one address of a member, and all from the same address of ours. Who calls is found out from the
//! kernel: whose process has the other end of the connection.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::ops::Deref;
use std::thread::JoinHandle;

use nix::unistd::Pid;
use socket2::{Socket, Type};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinSet, LocalSet};

use crate::server::Server;

/// Who is cut off.
#[derive(Debug, Clone, Copy)]
struct Cut {
    member: usize,
    pid: Pid,
}

/// Where members call each other, on their own ports.
pub(crate) const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// What listens there, and carries all calls. Gone with all connections when dropped.
#[derive(Debug)]
pub(crate) struct Network {
    cut: watch::Sender<Option<Cut>>,
    thread: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Network {
    /// Starts one before members that will listen on these ports of 127.0.0.1.
    pub(crate) fn before(members: &[u16]) -> io::Result<Self> {
        let listeners = members
            .iter()
            .map(|&port| {
                let listener = std::net::TcpListener::bind((ADDRESS, port))?;
                listener.set_nonblocking(true)?;
                Ok(listener)
            })
            .collect::<io::Result<Vec<_>>>()?;
        let cut = watch::Sender::new(None);
        let (stop, stopped) = oneshot::channel();
        let (members, rules) = (members.to_vec(), cut.subscribe());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new().name("network of members".into()).spawn(move || {
            LocalSet::new().block_on(&runtime, async {
                let mut all = JoinSet::new();
                for (member, (listener, port)) in listeners.into_iter().zip(members).enumerate() {
                    all.spawn_local(serve(member, listener, port, rules.clone()));
                }
                // However it is stopped.
                let _ = stopped.await;
            });
        })?;
        Ok(Self { cut, thread: Some((stop, thread)) })
    }

    /// Whatever goes to or comes from this one of the members vanishes.
    pub(crate) fn cut_off<S: Deref<Target = Server>>(&self, members: &[S], one: &S) -> io::Result<()> {
        let member = members.iter().position(|member| member.port() == one.port());
        let (Some(member), Some(pid)) = (member, one.pid()) else {
            return Err(io::Error::other("only a member that runs can be cut off"));
        };
        self.cut.send_replace(Some(Cut { member, pid }));
        Ok(())
    }

    /// Connections that were cut are closed, and new ones pass.
    pub(crate) fn heal(&self) {
        self.cut.send_replace(None);
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            // A panic over there has been printed, and is no reason for one in a drop.
            drop(thread.join());
        }
    }
}

/// Takes the calls to one member.
async fn serve(
    member: usize,
    listener: std::net::TcpListener,
    port: u16,
    rules: watch::Receiver<Option<Cut>>,
) {
    let Ok(listener) = TcpListener::from_std(listener) else { return };
    let mut calls = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let Ok((caller, from)) = accepted else { continue };
                calls.spawn_local(carry(member, caller, from, port, rules.clone()));
            }
            Some(_) = calls.join_next() => {}
        }
    }
}

/// One connection, until it ends; one that is cut stays open, silent, until that is healed.
async fn carry(
    member: usize,
    mut caller: TcpStream,
    from: SocketAddr,
    port: u16,
    mut rules: watch::Receiver<Option<Cut>>,
) {
    let mut others = rules.clone();
    let mut call = std::pin::pin!(async {
        let mut called = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        called.set_nodelay(true)?;
        caller.set_nodelay(true)?;
        copy_bidirectional(&mut caller, &mut called).await
    });
    tokio::select! {
        biased;
        cut = rules.wait_for(|cut| cut.is_some_and(|cut| cut.member == member || is_of(cut.pid, from, port))) => {
            if cut.is_ok() {
                drop(cut);
                // Gone with the network, or healed.
                let _ = others.wait_for(Option::is_none).await;
            }
        }
        _ = &mut call => {}
    }
}

/// Whether the process has the socket that is connected from `from` to this port of [`ADDRESS`].
fn is_of(pid: Pid, from: SocketAddr, port: u16) -> bool {
    let SocketAddr::V4(from) = from else { return false };
    let Some(inode) = inode(from, SocketAddrV4::new(ADDRESS, port)) else { return false };
    let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    let socket = format!("socket:[{inode}]");
    files.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|to| to.as_os_str() == socket.as_str()))
}

/// The inode of a TCP socket, from sock_diag(7). Reading `/proc/net/tcp` would stall every member's traffic, because that takes
/// 100 ms when earlier tests have left many closed connections.
fn inode(local: SocketAddrV4, remote: SocketAddrV4) -> Option<u32> {
    // libc has these two only for Linux.
    const AF_NETLINK: i32 = 16;
    const NETLINK_SOCK_DIAG: i32 = 4;
    const SOCK_DIAG_BY_FAMILY: [u8; 2] = 20u16.to_ne_bytes();
    let request = [
        // `nlmsghdr`: the length, the type, `NLM_F_REQUEST`, and no sequence number or sender.
        &72u32.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY,
        &1u16.to_ne_bytes(),
        &[0; 8],
        // `inet_diag_req_v2`: `AF_INET`, `IPPROTO_TCP`, no extensions, and any state.
        &[2, 6, 0, 0],
        &[0xff; 4],
        // `inet_diag_sockid`: the ports, the addresses in 16 bytes each, any interface, and no cookie.
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &local.ip().octets(),
        &[0; 12],
        &remote.ip().octets(),
        &[0; 12],
        &[0; 4],
        &[0xff; 8],
    ];
    let mut kernel = Socket::new(AF_NETLINK.into(), Type::DGRAM, Some(NETLINK_SOCK_DIAG.into())).ok()?;
    let mut reply = [0; 88];
    kernel.write_all(&request.concat()).ok()?;
    // The reply is an error message, or an `inet_diag_msg` that ends with the inode.
    let is_found = kernel.read(&mut reply).ok()? == reply.len() && reply[4..6] == SOCK_DIAG_BY_FAMILY;
    reply.last_chunk().filter(|_| is_found).copied().map(u32::from_ne_bytes)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn a_caller_is_found_although_closed_connections_have_its_port() {
        let (mut from, mut listeners) = (SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), Vec::new());
        for _ in 0..16 {
            let listener = TcpListener::bind((ADDRESS, 0)).await.unwrap();
            let to = listener.local_addr().unwrap();
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_reuseaddr(true).unwrap();
            socket.bind(from).unwrap();
            let caller = socket.connect(to).await.unwrap();
            from = caller.local_addr().unwrap();
            assert!(is_of(Pid::this(), from, to.port()));
            drop(caller);
            assert!(!is_of(Pid::this(), from, to.port()));
            listeners.push(listener);
        }
    }
}
