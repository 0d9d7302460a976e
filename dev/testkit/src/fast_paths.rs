//! Tests that an SQL engine goes the general way if a proxy breaks one of its fast paths.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::thread;

use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::{Client, Engine, Env};

use crate::events::within;
use crate::time::{SkewedClock, env};

/// How a [`Filter`] breaks a request.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// It overwrites the statement's words, so that the server answers with a syntax error.
    Refuse,
    /// It lets the server run the request, sends these bytes in place of the reply, and closes the connection.
    Answer(&'static [u8]),
}

/// A relay that counts the requests which contain some words, and can break them. TLS must be off.
#[derive(Debug)]
pub struct Filter {
    /// Where clients connect.
    pub addr: SocketAddr,
    words: &'static [u8],
    fault: Mutex<Option<Fault>>,
    matches: AtomicUsize,
}

impl Filter {
    /// Starts a relay that passes everything on.
    ///
    /// # Panics
    /// If no port is free.
    pub fn before(server: SocketAddr, words: &'static str) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (addr, words) = (listener.local_addr().unwrap(), words.as_bytes());
        let filter = Arc::new(Self { addr, words, fault: Mutex::default(), matches: AtomicUsize::new(0) });
        let shared = Arc::clone(&filter);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let filter = Arc::clone(&shared);
                thread::spawn(move || filter.relay(&client, &TcpStream::connect(server)?));
            }
        });
        filter
    }

    /// Sets what happens to matching requests from now on, and returns how many there were since the last call.
    pub fn set(&self, fault: Option<Fault>) -> usize {
        *self.fault() = fault;
        self.matches.swap(0, SeqCst)
    }

    fn fault(&self) -> std::sync::MutexGuard<'_, Option<Fault>> {
        self.fault.lock().unwrap()
    }

    fn relay(&self, client: &TcpStream, server: &TcpStream) -> io::Result<()> {
        let is_matched = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                pump(server, client, |reply| match *self.fault() {
                    Some(Fault::Answer(bytes)) if is_matched.load(SeqCst) => {
                        *reply = bytes.to_vec();
                        false
                    }
                    _ => true,
                })
            });
            pump(client, server, |request| {
                let mut from = 0;
                while let Some(at) =
                    request[from..].windows(self.words.len()).position(|part| part == self.words)
                {
                    self.matches.fetch_add(1, SeqCst);
                    from += at + self.words.len();
                    match *self.fault() {
                        Some(Fault::Refuse) => request[from - self.words.len()..from].fill(b')'),
                        Some(Fault::Answer(_)) => is_matched.store(true, SeqCst),
                        None => {}
                    }
                }
                true
            })
        })
    }
}

/// Copies bytes through `edit` until that returns `false` or the source ends, and then closes the target.
fn pump(
    mut source: &TcpStream,
    mut target: &TcpStream,
    edit: impl Fn(&mut Vec<u8>) -> bool,
) -> io::Result<()> {
    target.set_nodelay(true)?;
    let mut buffer = vec![0; 1 << 16];
    while let Ok(count @ 1..) = source.read(&mut buffer) {
        let mut bytes = buffer[..count].to_vec();
        let goes_on = edit(&mut bytes);
        if target.write_all(&bytes).is_err() || !goes_on {
            break;
        }
    }
    target.shutdown(Shutdown::Both)
}

/// Breaks the statement that contains `words` in each way, while a client takes a lock and releases it. The lock must work, and
/// the engine must use that statement again later. `garbled` is a reply that the engine does not expect.
///
/// # Panics
/// If the test fails.
pub async fn are_never_the_only_way<E: Engine>(
    server: SocketAddr,
    (words, is_try): (&'static str, bool),
    garbled: &'static [u8],
    open: impl AsyncFn(SocketAddr, Env) -> E,
) {
    for fault in [Fault::Refuse, Fault::Answer(b""), Fault::Answer(garbled)] {
        let (filter, clock) = (Filter::before(server, words), Arc::new(SkewedClock::default()));
        let client = Client::builder(open(filter.addr, env(&clock)).await).spawn().unwrap();
        let mutex = |name: &str| client.mutex(&format!("{}/{name}", filter.addr)).unwrap();
        let lock = async |name: &str| match is_try {
            true => mutex(name).try_lock().await.unwrap(),
            false => mutex(name).lock().await.unwrap(),
        };
        filter.set(Some(fault));
        let guard = within("the lock is granted", lock("broken")).await;
        let first = guard.token();
        // If the reply to a release is lost, its caller learns that, and the client repeats it.
        if let Err(error) = guard.release().await {
            assert!(error.is_transient() && !matches!(fault, Fault::Refuse), "{words}, {fault:?}: {error:?}");
        }
        let next = within("the lock is free again", mutex("broken").lock()).await.unwrap();
        assert!(filter.set(None) > 0, "no request contains `{words}`");
        assert!(next.token() > first);
        next.release().await.unwrap();

        clock.skip(WAITING_TTL_MAX);
        filter.set(None);
        lock("later").await.release().await.unwrap();
        assert!(filter.set(None) > 0, "`{words}` stays off after {fault:?}");
    }
}
