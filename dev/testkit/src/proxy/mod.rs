//! A TCP proxy before a server, that does to connections what networks do.

pub mod failover;
pub mod limited_pooler;
pub mod mysql;
pub mod played;
mod pump;
pub mod redis;
pub mod trips;

use std::cell::Cell;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener as StdListener};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use leasehold_core::sync::Unpoisoned;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{broadcast, mpsc, watch};
use tokio::task::{JoinSet, LocalSet};

use self::pump::Lost;
use crate::port::Port;
use crate::wait::{Asked, until};

/// A direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// What clients say.
    ToServer,
    /// What the server answers.
    ToClient,
}

/// What becomes of the bytes of one way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Fate {
    /// They arrive.
    #[default]
    Arrive,
    /// They are held back, and arrive when this ends: what was sent is late, not lost.
    Wait,
    /// They vanish, and so does the end of a connection: neither side is told anything. A connection that has lost
    /// bytes is reset when this ends, for nobody could make sense of the rest.
    Vanish,
}

/// What is done to one way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rule {
    /// What becomes of the bytes.
    pub fate: Fate,
    /// How long they take at least.
    pub delay: Duration,
    /// How much longer they may take; drawn for each piece. They never overtake each other.
    pub jitter: Duration,
    /// How many pass a second, in each connection.
    pub bytes_per_second: Option<u32>,
}

/// Holds back one piece of data, and what follows it on its way of its connection. A piece is what the proxy reads at once, which is
/// usually one request or one reply. The proxy keeps the server's side open even if the client closes or resets the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trap {
    /// The way of the piece.
    pub way: Way,
    /// How many pieces pass before it, on all connections together.
    pub skip: usize,
    /// Whether the proxy closes the client's side at once. Otherwise the client notices only the silence.
    pub cuts: bool,
}

/// What is done to connections; all may change while they are open.
#[derive(Debug, Clone, Default)]
struct Rules {
    to_server: Rule,
    to_client: Rule,
    /// Whose connections they are for; none: everybody's.
    only: Vec<IpAddr>,
    /// Whether they are only for connections from before this era.
    spare_new: bool,
    era: u64,
    refuse: bool,
    /// The bytes that the server has sent.
    answered: Arc<AtomicUsize>,
    /// The bytes that clients have sent.
    requested: Arc<AtomicUsize>,
    /// While [round trips](trips) are counted, the current round. Its replies are held back.
    round: Option<u32>,
    /// The pieces that each way has carried.
    pieces: Arc<[AtomicUsize; 2]>,
    /// Its `skip` counts from the start of the proxy.
    trap: Option<Trap>,
    has_caught: Arc<AtomicBool>,
}

/// One way of a connection.
#[derive(Debug, Clone, Copy)]
struct Lane {
    way: Way,
    from: IpAddr,
    era: u64,
}

impl Rules {
    fn way(&self, way: Way) -> Rule {
        match way {
            Way::ToServer => self.to_server,
            Way::ToClient => self.to_client,
        }
    }

    fn concern(&self, from: IpAddr) -> bool {
        self.only.is_empty() || self.only.contains(&from)
    }

    fn of(&self, lane: Lane) -> Rule {
        let spared = self.spare_new && lane.era >= self.era;
        if self.concern(lane.from) && !spared { self.way(lane.way) } else { Rule::default() }
    }
}

/// A proxy. Everything passes until a rule is set. Gone with all its connections when dropped.
#[derive(Debug)]
pub struct Proxy {
    port: Port,
    rules: watch::Sender<Rules>,
    resets: broadcast::Sender<Vec<IpAddr>>,
    vanished: Arc<AtomicBool>,
    /// The next word of the thread: it listens again, or no longer.
    listening: std::sync::Mutex<std::sync::mpsc::Receiver<io::Result<bool>>>,
    thread: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl Proxy {
    /// Starts one before `server`. What is drawn is drawn from the seed and the number of the connection.
    ///
    /// # Errors
    /// If no port is free.
    pub fn before(server: SocketAddr, seed: u64) -> io::Result<Self> {
        let port = Port::reserve()?;
        let rules = watch::Sender::new(Rules::default());
        let resets = broadcast::Sender::new(1);
        let (stop, stopped) = mpsc::channel(1);
        let (tell, listening) = std::sync::mpsc::channel();
        let vanished = Arc::new(AtomicBool::new(false));
        let service = Service {
            addr: port.addr(),
            server,
            seed,
            rules: rules.subscribe(),
            resets: resets.clone(),
            vanished: vanished.clone(),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new().name("proxy".into()).spawn(move || {
            LocalSet::new().block_on(&runtime, service.run(tell, stopped));
        })?;
        let proxy =
            Self { port, rules, resets, vanished, listening: listening.into(), thread: Some((stop, thread)) };
        proxy.await_listening(true)?;
        Ok(proxy)
    }

    /// Where clients connect.
    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    /// How many bytes the server has sent so far. They are counted before they reach a client.
    pub fn bytes_answered(&self) -> usize {
        self.rules.borrow().answered.load(Ordering::SeqCst)
    }

    /// Sets the rule of one way, for connections that are open as well.
    pub fn set(&self, way: Way, rule: Rule) {
        self.rules.send_modify(|rules| {
            self.vanished.store(false, Ordering::SeqCst);
            match way {
                Way::ToServer => rules.to_server = rule,
                Way::ToClient => rules.to_client = rule,
            }
        });
    }

    /// From now on all rules are only for connections from these addresses; none: for all. But whoever is
    /// [refused](Self::refuse) is so wherever it comes from.
    pub fn only(&self, from: &[IpAddr]) {
        self.rules.send_modify(|rules| rules.only = from.to_vec());
    }

    /// From now on all rules are only for connections that are open now.
    pub fn spare_new(&self) {
        self.rules.send_modify(|rules| (rules.spare_new, rules.era) = (true, rules.era + 1));
    }

    /// Returns when something has vanished since a rule was last set: bytes, or the end of a connection.
    ///
    /// # Errors
    /// If that does not come to be.
    pub fn await_loss(&self) -> io::Result<()> {
        until("something vanished in the proxy", || match self.vanished.load(Ordering::SeqCst) {
            true => Asked::Yes(()),
            false => Asked::NotYet("everything arrived, or nothing was sent".to_owned()),
        })
    }

    /// Both ways take so long, each.
    pub fn delay(&self, delay: Duration, jitter: Duration) {
        for way in [Way::ToServer, Way::ToClient] {
            self.set(way, Rule { delay, jitter, ..self.rule(way) });
        }
    }

    /// What goes this way vanishes; the other way is as it was.
    pub fn drop_way(&self, way: Way) {
        self.set(way, Rule { fate: Fate::Vanish, ..self.rule(way) });
    }

    /// What goes this way arrives late: when this ends.
    pub fn hold_way(&self, way: Way) {
        self.set(way, Rule { fate: Fate::Wait, ..self.rule(way) });
    }

    /// How many [pieces](Trap) have gone this way so far.
    pub fn pieces(&self, way: Way) -> usize {
        self.rules.borrow().pieces[way as usize].load(Ordering::SeqCst)
    }

    /// Sets a trap, which leaves all other connections alone.
    pub fn set_trap(&self, trap: Trap) {
        self.rules.send_modify(|rules| {
            let skip = trap.skip + rules.pieces[trap.way as usize].load(Ordering::SeqCst);
            rules.trap = Some(Trap { skip, ..trap });
        });
    }

    /// Removes the trap, and delivers what it has caught.
    pub fn open_trap(&self) {
        self.rules.send_modify(|rules| rules.trap = None);
    }

    /// Whether a trap has caught something.
    pub fn has_caught(&self) -> bool {
        self.rules.borrow().has_caught.load(Ordering::SeqCst)
    }

    /// Both ways vanish: connections look open and nothing comes. New ones are accepted, as by a firewall.
    pub fn black_hole(&self) {
        self.drop_way(Way::ToServer);
        self.drop_way(Way::ToClient);
    }

    /// Resets all connections that are open (RST, to both sides). New ones are taken.
    pub fn reset(&self) {
        // Nobody listens: there is no connection.
        drop(self.resets.send(self.rules.borrow().only.clone()));
    }

    /// Returns when nobody listens any more: new connections are refused. Those that are open stay.
    ///
    /// # Errors
    /// If the proxy has failed.
    pub fn refuse(&self) -> io::Result<()> {
        self.listen(false)
    }

    /// Ends all rules, for whomever they were. What was held back or delayed arrives, in order; connections that have lost bytes are reset.
    ///
    /// # Errors
    /// If it cannot listen on its port again.
    pub fn heal(&self) -> io::Result<()> {
        self.set(Way::ToServer, Rule::default());
        self.set(Way::ToClient, Rule::default());
        self.only(&[]);
        self.rules.send_modify(|rules| rules.spare_new = false);
        self.listen(true)
    }

    fn rule(&self, way: Way) -> Rule {
        self.rules.borrow().way(way)
    }

    fn listen(&self, listen: bool) -> io::Result<()> {
        let changed =
            self.rules.send_if_modified(|rules| std::mem::replace(&mut rules.refuse, !listen) == listen);
        if changed { self.await_listening(listen) } else { Ok(()) }
    }

    fn await_listening(&self, expected: bool) -> io::Result<()> {
        let words = self.listening.lock().unpoisoned();
        while words.recv().map_err(io::Error::other)?? != expected {}
        Ok(())
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            // A panic over there has been printed, and is no reason for one in a drop.
            drop(thread.join());
        }
    }
}

/// What the proxy's thread knows.
struct Service {
    addr: SocketAddr,
    server: SocketAddr,
    seed: u64,
    rules: watch::Receiver<Rules>,
    resets: broadcast::Sender<Vec<IpAddr>>,
    vanished: Arc<AtomicBool>,
}

impl Service {
    async fn run(self, tell: std::sync::mpsc::Sender<io::Result<bool>>, mut stopped: mpsc::Receiver<()>) {
        tokio::select! {
            () = self.serve(&tell) => {}
            _ = stopped.recv() => {}
        }
    }

    /// Takes connections, or none, as the rules say.
    async fn serve(&self, tell: &std::sync::mpsc::Sender<io::Result<bool>>) {
        let mut rules = self.rules.clone();
        let mut connections = JoinSet::new();
        let mut number = 0;
        loop {
            let listener = match Listener::bind(self.addr) {
                Ok(listener) => listener,
                Err(error) => return drop(tell.send(Err(error))),
            };
            drop(tell.send(Ok(true)));
            loop {
                tokio::select! {
                    biased;
                    refused = rules.wait_for(|rules| rules.refuse) => if refused.is_err() { return } else { break },
                    accepted = listener.0.accept() => {
                        let Ok((client, from)) = accepted else { continue };
                        number += 1;
                        connections.spawn_local(self.connection(client, from.ip(), number));
                    }
                    Some(_) = connections.join_next() => {}
                }
            }
            drop(listener);
            drop(tell.send(Ok(false)));
            if rules.wait_for(|rules| !rules.refuse).await.is_err() {
                return;
            }
        }
    }

    /// One connection, until both sides have ended it, or it is reset.
    fn connection(
        &self,
        mut client: TcpStream,
        from: IpAddr,
        number: u64,
    ) -> impl Future<Output = ()> + 'static {
        let (server, rules, mut reset) = (self.server, self.rules.clone(), self.resets.subscribe());
        let (lost_there, lost_back) = (Lost::new(&self.vanished), Lost::new(&self.vanished));
        let [to_server, to_client] = dice(self.seed, number);
        let era = rules.borrow().era;
        async move {
            let Ok(mut server) = TcpStream::connect(server).await else { return reset_now(client) };
            // Else the proxy itself delays what is small.
            let _ = (client.set_nodelay(true), server.set_nodelay(true));
            let ended = {
                let ((from_client, into_client), (from_server, into_server)) =
                    (client.split(), server.split());
                let lane = |way| Lane { way, from, era };
                let (up, down) = (lane(Way::ToServer), lane(Way::ToClient));
                let trapped = Cell::new(false);
                let there =
                    pump::pump(up, from_client, into_server, rules.clone(), to_server, lost_there, &trapped);
                let back = pump::pump(down, from_server, into_client, rules, to_client, lost_back, &trapped);
                let concerned = async {
                    // Who lags behind has missed one, perhaps its own.
                    while reset.recv().await.is_ok_and(|only| !only.is_empty() && !only.contains(&from)) {}
                };
                tokio::select! {
                    both = async { tokio::try_join!(there, back) } => both.is_ok(),
                    () = concerned => false,
                }
            };
            if !ended {
                reset_now(client);
                reset_now(server);
            }
        }
    }
}

/// What the faults of a connection are drawn from, for each of its ways.
fn dice(seed: u64, number: u64) -> [Xoshiro256PlusPlus; 2] {
    [0, 1].map(|way| Xoshiro256PlusPlus::seed_from_u64(seed ^ (2 * number + way)))
}

/// A listener that refuses connections as soon as it is dropped.
struct Listener(TcpListener);

impl Listener {
    fn bind(addr: SocketAddr) -> io::Result<Self> {
        let listener = StdListener::bind(addr)?;
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener).map(Self)
    }
}

impl Drop for Listener {
    /// Closing is not enough: a child that another thread has forked shares the socket until it executes its program.
    fn drop(&mut self) {
        let socket = self.0.as_fd().try_clone_to_owned().map(std::net::TcpStream::from);
        drop(socket.and_then(|socket| socket.shutdown(Shutdown::Both)));
    }
}

/// Closes with a RST, not a FIN.
fn reset_now(stream: TcpStream) {
    // Where that fails the other side has closed already.
    drop(stream.set_zero_linger());
}

#[cfg(test)]
mod tests {
    use rand::RngExt;

    use super::*;

    #[tokio::test]
    async fn a_dropped_listener_refuses_although_a_child_has_inherited_it() {
        let port = Port::reserve().unwrap();
        let listener = Listener::bind(port.addr()).unwrap();
        let _inherited = listener.0.as_fd().try_clone_to_owned().unwrap();
        drop(listener);
        assert_eq!(
            TcpStream::connect(port.addr()).await.unwrap_err().kind(),
            io::ErrorKind::ConnectionRefused
        );
        Listener::bind(port.addr()).unwrap();
    }

    #[test]
    fn the_seed_and_the_number_of_the_connection_decide_what_is_drawn() {
        let drawn = |seed, number| dice(seed, number).map(|mut dice| dice.random::<u64>());
        assert_eq!(drawn(1, 1), drawn(1, 1));
        assert_ne!(drawn(1, 1), drawn(2, 1));
        assert_ne!(drawn(1, 1), drawn(1, 2));
        let [to_server, to_client] = drawn(1, 1);
        assert_ne!(to_server, to_client);
    }
}
