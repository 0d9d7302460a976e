//! A relay in front of a real MySQL or MariaDB that plays the rules of proxies.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::ReadHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

pub(super) const COM_QUERY: u8 = 0x03;
const COM_STMT_PREPARE: u8 = 0x16;
const COM_STMT_EXECUTE: u8 = 0x17;
/// The first byte of the packet that ends a result.
const END_OF_RESULT: u8 = 0xfe;
const SERVER_MORE_RESULTS_EXISTS: u8 = 0x08;
/// An OK packet, with its header.
const NO_ROWS: &[u8] = &[7, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0];
const PINNED: &str =
    "#Y0000ProxySQL Error: connection is locked to hostgroup 10 but trying to reach hostgroup 20";

/// A rule of a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// If a prepared statement has several results, the client gets the first, and its connection is closed. ProxySQL 2.7 does that.
    OneResult,
    /// ProxySQL's usual rules: a request that begins with `SELECT` goes to the readers, unless it has `FOR UPDATE`. The replica
    /// that answers lags so far that it has no rows, and cannot prepare a statement.
    ReadsToReplica,
    /// The same rules, with ProxySQL's default of pinning a session to the writer at a `SET` among several statements. From then
    /// on, a request for the readers gets error 9006.
    ReadsRefusedOncePinned,
    /// A new connection gets this error code and message in place of the greeting.
    RefuseLogins(u16, &'static str),
    /// A statement gets this error code and message, and does not reach the server. The connection stays open.
    RefuseRequests(u16, &'static str),
}

/// A running relay. It passes everything until it is told to [play](Self::play) a rule, and stops when it is dropped.
#[derive(Debug)]
pub struct Relay {
    addr: SocketAddr,
    state: Arc<Mutex<State>>,
    _task: JoinSet<()>,
}

#[derive(Debug, Default)]
struct State {
    rules: Vec<Rule>,
    refused: usize,
}

impl Relay {
    /// Starts a relay on the current runtime.
    ///
    /// # Errors
    /// If no port is free.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing running.
    pub async fn before(server: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (addr, state) = (listener.local_addr()?, Arc::<Mutex<State>>::default());
        let (mut task, shared) = (JoinSet::new(), Arc::clone(&state));
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(relay(client, server, Arc::clone(&shared)));
            }
        });
        Ok(Self { addr, state, _task: task })
    }

    /// Where clients connect. They must not use TLS.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The URL of a testkit server through this relay. It already has a `?`.
    pub fn url(&self) -> String {
        format!("mysql://root@{}/leasehold?sslmode=disable", self.addr)
    }

    /// Adds a rule, also for the connections that are open.
    pub fn play(&self, rule: Rule) {
        self.state.lock().unwrap().rules.push(rule);
    }

    /// Replaces all rules in one step.
    pub fn play_only(&self, rules: &[Rule]) {
        self.state.lock().unwrap().rules = rules.to_vec();
    }

    /// How often a rule has refused a login, has kept a statement from the server, or has closed a connection.
    pub fn refused(&self) -> usize {
        self.state.lock().unwrap().refused
    }
}

impl State {
    /// The first answer of `pick` for a rule, which counts as a refusal.
    fn refusal<T>(&mut self, pick: impl Fn(Rule) -> Option<T>) -> Option<T> {
        let found = self.rules.iter().copied().find_map(pick);
        self.refused += usize::from(found.is_some());
        found
    }
}

async fn relay(mut client: TcpStream, server: SocketAddr, state: Arc<Mutex<State>>) -> io::Result<()> {
    let refusal = state.lock().unwrap().refusal(|rule| match rule {
        // An error that precedes the greeting has no SQLSTATE.
        Rule::RefuseLogins(code, message) => Some(error_packet(0, code, message)),
        _ => None,
    });
    if let Some(error) = refusal {
        return client.write_all(&error).await;
    }
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((mut from_client, to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
    let (to_client, is_prepared) = (tokio::sync::Mutex::new(to_client), AtomicBool::new(false));
    let requests = async {
        let mut is_pinned = false;
        loop {
            let request = read_packet(&mut from_client).await?;
            // A command has the sequence number 0.
            let command = request.get(4).copied().filter(|_| request[3] == 0);
            is_prepared.store(command == Some(COM_STMT_EXECUTE), SeqCst);
            let is_statement = matches!(command, Some(COM_QUERY | COM_STMT_PREPARE | COM_STMT_EXECUTE));
            let has_text = matches!(command, Some(COM_QUERY | COM_STMT_PREPARE));
            let digest = if has_text { digest(&request[5..]) } else { String::new() };
            is_pinned |= digest.starts_with("SET ") && digest.trim_end_matches(';').contains(';');
            let is_read = digest.starts_with("SELECT") && !digest.contains("FOR UPDATE");
            let refusal = state.lock().unwrap().refusal(|rule| match rule {
                Rule::ReadsToReplica if is_read && command == Some(COM_QUERY) => Some(NO_ROWS.to_vec()),
                Rule::ReadsToReplica if is_read => Some(error_packet(1, 1146, "#42S02Table doesn't exist")),
                Rule::ReadsRefusedOncePinned if is_read && is_pinned => Some(error_packet(1, 9006, PINNED)),
                Rule::RefuseRequests(code, message) if is_statement => {
                    Some(error_packet(1, code, &format!("#HY000{message}")))
                }
                _ => None,
            });
            match refusal {
                Some(error) => to_client.lock().await.write_all(&error).await?,
                None => to_server.write_all(&request).await?,
            }
        }
    };
    let replies = async {
        loop {
            let reply = read_packet(&mut from_server).await?;
            let has_more = matches!(reply[4..], [END_OF_RESULT, _, _, status, ..] if status & SERVER_MORE_RESULTS_EXISTS != 0);
            let is_last = has_more
                && is_prepared.load(SeqCst)
                && state.lock().unwrap().refusal(|rule| (rule == Rule::OneResult).then_some(())).is_some();
            to_client.lock().await.write_all(&reply).await?;
            if is_last {
                return io::Result::Ok(());
            }
        }
    };
    tokio::select! {
        ended = requests => ended,
        ended = replies => ended,
    }
}

/// A request as ProxySQL's rules see it: without comments, with single spaces, and regardless of case.
fn digest(sql: &[u8]) -> String {
    let sql = String::from_utf8_lossy(sql).to_uppercase();
    let outside = sql.split("/*").map(|part| part.split_once("*/").map_or(part, |(_, rest)| rest));
    outside.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

/// Reads one packet, with its header.
async fn read_packet(stream: &mut ReadHalf<'_>) -> io::Result<Vec<u8>> {
    let mut packet = vec![0; 4];
    stream.read_exact(&mut packet).await?;
    packet.resize(4 + u32::from_le_bytes([packet[0], packet[1], packet[2], 0]) as usize, 0);
    stream.read_exact(&mut packet[4..]).await?;
    Ok(packet)
}

fn error_packet(sequence: u8, code: u16, text: &str) -> Vec<u8> {
    let length = (3 + text.len() as u32).to_le_bytes();
    [&length[..3], &[sequence, 0xff], &code.to_le_bytes(), text.as_bytes()].concat()
}
