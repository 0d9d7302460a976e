//! A bucket in memory. It notes every request, and can give the responses that no local store gives.

use std::collections::{HashMap, VecDeque};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

/// It runs until its test's process ends.
pub(crate) struct Mock {
    pub(crate) addr: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(crate) struct State {
    /// The version and the text of each path.
    objects: HashMap<String, (usize, String)>,
    writes: usize,
    requests: Vec<String>,
    /// The status and the body that replace the next responses. The requests are not applied.
    pub(crate) replies: VecDeque<(u16, String)>,
    /// Further header lines for every response.
    pub(crate) headers: String,
    /// A condition that is treated as true.
    pub(crate) ignored: &'static str,
    pub(crate) is_read_only: bool,
}

impl Mock {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mock = Self { addr: listener.local_addr().unwrap(), state: Arc::default() };
        let state = mock.state.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let state = state.clone();
                thread::spawn(move || serve(&client, &state));
            }
        });
        mock
    }

    pub(crate) fn url(&self) -> String {
        format!("s3://key:secret@bucket/app?region=eu-central-1&timeout=60s&endpoint=http://{}", self.addr)
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// The methods of the requests since the last call.
    pub(crate) fn requests(&self) -> Vec<String> {
        std::mem::take(&mut self.state().requests)
    }

    /// The next request gets this error.
    pub(crate) fn refuse(&self, status: u16, code: &str) {
        self.state().replies.push_back((status, error(code)));
    }
}

fn error(code: &str) -> String {
    format!("<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code><Message>so it says</Message></Error>")
}

impl State {
    /// The status, the version and the body.
    fn respond(
        &mut self,
        method: &str,
        path: &str,
        headers: &HashMap<String, String>,
        body: String,
    ) -> (u16, Option<usize>, String) {
        self.requests.push(method.to_owned());
        if let Some((status, body)) = self.replies.pop_front() {
            return (status, None, body);
        }
        let condition = |name: &str| headers.get(name).filter(|_| name != self.ignored);
        let (must_be_new, expected) = (condition("if-none-match").is_some(), condition("if-match"));
        match (method, self.objects.get(path)) {
            ("GET", Some((version, text))) => (200, Some(*version), text.clone()),
            ("GET", None) => (404, None, error("NoSuchKey")),
            _ if self.is_read_only => (403, None, error("AccessDenied")),
            (_, None) if expected.is_some() => (404, None, error("NoSuchKey")),
            (_, Some((version, _)))
                if must_be_new || expected.is_some_and(|etag| *etag != format!("\"{version}\"")) =>
            {
                (412, None, error("PreconditionFailed"))
            }
            _ => {
                self.writes += 1;
                self.objects.insert(path.to_owned(), (self.writes, body));
                (200, Some(self.writes), String::new())
            }
        }
    }
}

fn serve(mut client: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let mut reader = BufReader::new(client);
    loop {
        let head: Vec<_> =
            reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let Some((method, rest)) = head.first().and_then(|line| line.split_once(' ')) else { return Ok(()) };
        let headers = head.iter().filter_map(|line| line.split_once(": "));
        let headers: HashMap<_, _> =
            headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let mut body = String::new();
        let length = headers.get("content-length").map_or(0, |length| length.parse().unwrap());
        reader.by_ref().take(length).read_to_string(&mut body)?;
        let mut state = state.lock().unwrap();
        let (status, version, body) = state.respond(method, rest, &headers, body);
        let etag = version.map(|version| format!("etag: \"{version}\"\r\n")).unwrap_or_default();
        let response = format!(
            "HTTP/1.1 {status} Mock\r\n{etag}{}content-length: {}\r\n\r\n{body}",
            state.headers,
            body.len()
        );
        client.write_all(response.as_bytes())?;
    }
}
