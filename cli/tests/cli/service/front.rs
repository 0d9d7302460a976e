//! What the documented clients talk to: a counter with a fence, and a proxy for the service that injects faults.

use std::collections::{HashMap, HashSet};
use std::io::{self, Read};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use serde_json::Value;

use super::eventually;
use super::http::{self, Message};

/// How the proxy treats the clients.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// It changes nothing.
    Transparent,
    /// The first request of each key on each route fails, long polls are short, and renewals are due at once. So every path of a
    /// client runs within a second, and its TTL can be long.
    Faulty,
    /// Renewals get no answer.
    SilentRenewals,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) count: u64,
    /// The fencing token of each accepted write.
    pub(super) writes: Vec<u64>,
    /// The keys that have been told 202.
    pub(super) queued: HashSet<String>,
    fence: u64,
    /// The fencing tokens that were granted through the proxy, and whether each has been renewed.
    renewed: HashMap<u64, bool>,
    /// The routes and keys whose first request has failed.
    failed: HashSet<(String, String)>,
}

pub(super) struct Front {
    pub(super) address: SocketAddr,
    service: String,
    mode: Mode,
    state: Mutex<State>,
}

impl Front {
    /// Listens until the test program ends.
    pub(super) fn start(service: &str, mode: Mode) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let front = Arc::new(Self { address, service: service.to_owned(), mode, state: Mutex::default() });
        let shared = Arc::clone(&front);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let front = Arc::clone(&shared);
                // An error closes the connection, which the client sees.
                thread::spawn(move || front.serve(&stream));
            }
        });
        front
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let request = Message::read(stream)?;
        let (status, body) = match request.start[1].as_str() {
            "/counter" => self.count(&request),
            "/v1/renew" if self.mode == Mode::SilentRenewals => return stream.read(&mut [0]).map(drop),
            path => self.forward(path, &request)?,
        };
        http::write(stream, &format!("HTTP/1.1 {status} Status"), &body)
    }

    /// A client of the proxy gets the count only after it has renewed its lock.
    fn count(&self, request: &Message) -> (u16, String) {
        let token: u64 = request.headers["fencing-token"].parse().unwrap();
        eventually(|| self.state().renewed.get(&token) != Some(&false));
        let mut state = self.state();
        if token < state.fence {
            return (409, "stale fencing token".into());
        }
        state.fence = token;
        if request.start[0] == "PUT" {
            state.count = request.body.parse().unwrap();
            state.writes.push(token);
        }
        (200, state.count.to_string())
    }

    fn forward(&self, path: &str, request: &Message) -> io::Result<(u16, String)> {
        let mut body: Value = serde_json::from_str(&request.body)?;
        let (key, is_faulty) = (body["key"].as_str().unwrap().to_owned(), self.mode == Mode::Faulty);
        let fails = is_faulty && self.state().failed.insert((path.to_owned(), key.clone()));
        match path {
            "/v1/renew" if fails => return Ok((421, "another replica".into())),
            "/v1/release" if fails => return Ok((503, "<html>no replica</html>".into())),
            _ => {}
        }
        if let Some(wait) = body.get_mut("wait_ms").filter(|_| is_faulty) {
            *wait = 200.into();
        }
        let bearer = request.headers.get("authorization").and_then(|value| value.strip_prefix("Bearer "));
        let (status, text) =
            http::send(&self.service, "POST", path, bearer.unwrap_or_default(), &body.to_string())?;
        if fails {
            // The acquisition has taken effect, and its answer is lost.
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        let Ok(mut answer) = serde_json::from_str::<Value>(&text) else { return Ok((status, text)) };
        let mut state = self.state();
        match (path, status) {
            ("/v1/acquire", 202) => drop(state.queued.insert(key)),
            ("/v1/acquire", 200) => drop(state.renewed.insert(answer["token"].as_u64().unwrap(), false)),
            ("/v1/renew", 200) => drop(state.renewed.insert(body["token"].as_u64().unwrap(), true)),
            _ => {}
        }
        if let Some(pause) = answer.get_mut("renew_in_ms").filter(|_| is_faulty) {
            *pause = 20.into();
        }
        Ok((status, answer.to_string()))
    }
}
