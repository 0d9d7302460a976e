//! A relay in front of a real Redis that plays the rules of hosted servers.
//!
//! The relay rewrites requests and passes the replies on unchanged. Even a refusal comes from the server, so that the replies stay in
//! order.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// How Redis Cloud and Azure Managed Redis refuse keys in several slots.
pub const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";
/// How Upstash refuses an undeclared key, with strict key locking.
pub const DYNAMIC_KEY: &str =
    "ERR Dynamic keys are not allowed in Lua scripts when 'allow-key-locking' flag is set.";
/// How Kvrocks refuses to write an undeclared key, with `lua-strict-key-accessing`.
pub const NOT_ALLOWED_KEY: &str =
    "ERR Script attempted to access key 'k' which is not in the allowed keys (lua-strict-key-accessing)";

/// A rule of a hosted server. Those that apply inside a script need a server that has not cached the script yet.
#[derive(Debug, Clone, Copy)]
pub enum Rule {
    /// A script whose declared keys are in several slots gets this error before it starts.
    OneSlot(&'static str),
    /// Of several hash tags in a key, the last one selects the slot, as with the older hashing policy of Redis Cloud.
    LastHashTag,
    /// A script gets this error at the command that first uses a key which is not in `KEYS`.
    DeclaredKeys(&'static str),
    /// Scripts have no `struct` library.
    WithoutStruct,
    /// Scripts may not run this command. The error does not name it, as on ElastiCache Serverless.
    NotInScripts(&'static str),
    /// As [`DeclaredKeys`](Self::DeclaredKeys), but a script may read any key.
    DeclaredWrites(&'static str),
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
    refusal: Option<&'static str>,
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

    /// Where clients connect.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Adds a rule, also for the connections that are open.
    pub fn play(&self, rule: Rule) {
        self.state.lock().unwrap().rules.push(rule);
    }

    /// Answers every request with this error, also those that log in. `None` ends that.
    pub fn refuse(&self, error: Option<&'static str>) {
        self.state.lock().unwrap().refusal = error;
    }

    /// How many requests [`Rule::OneSlot`] and [`refuse`](Self::refuse) have refused.
    pub fn refused(&self) -> usize {
        self.state.lock().unwrap().refused
    }
}

async fn relay(client: TcpStream, server: SocketAddr, state: Arc<Mutex<State>>) -> io::Result<()> {
    let server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.into_split(), server.into_split());
    let requests = async {
        let mut from_client = BufReader::new(from_client);
        loop {
            let words = read_request(&mut from_client).await?;
            let words = state.lock().unwrap().rewrite(words);
            let mut request = format!("*{}\r\n", words.len()).into_bytes();
            for word in words {
                request.extend([format!("${}\r\n", word.len()).as_bytes(), &word, b"\r\n"].concat());
            }
            to_server.write_all(&request).await?;
        }
    };
    tokio::select! {
        ended = requests => ended,
        ended = tokio::io::copy(&mut from_server, &mut to_client) => ended.map(drop),
    }
}

async fn read_request(client: &mut BufReader<OwnedReadHalf>) -> io::Result<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    for _ in 0..read_length(client).await? {
        let mut word = vec![0; read_length(client).await? + 2];
        client.read_exact(&mut word).await?;
        word.truncate(word.len() - 2);
        words.push(word);
    }
    Ok(words)
}

/// Reads a line such as `*3` or `$40`.
async fn read_length(client: &mut BufReader<OwnedReadHalf>) -> io::Result<usize> {
    let mut line = String::new();
    client.read_line(&mut line).await?;
    line.get(1..).unwrap_or_default().trim_end().parse().map_err(io::Error::other)
}

impl State {
    fn rewrite(&mut self, mut words: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        if let Some(error) = self.refusal {
            return self.refuse(error);
        }
        if !words[0].starts_with(b"EVAL") {
            return words;
        }
        let count: usize = String::from_utf8_lossy(&words[2]).parse().unwrap();
        let by_last_tag = self.rules.iter().any(|rule| matches!(rule, Rule::LastHashTag));
        let slots: BTreeSet<u16> = words[3..3 + count].iter().map(|key| slot(key, by_last_tag)).collect();
        for rule in &self.rules {
            let prelude = match rule {
                &Rule::OneSlot(error) if slots.len() > 1 => return self.refuse(error),
                Rule::OneSlot(_) | Rule::LastHashTag => continue,
                Rule::DeclaredKeys(error) => refuse_commands(USES_UNDECLARED_KEY, error),
                Rule::DeclaredWrites(error) => {
                    refuse_commands(&format!("{ALLOW_READS}{USES_UNDECLARED_KEY}"), error)
                }
                Rule::WithoutStruct => "local struct = nil\n".to_owned(),
                Rule::NotInScripts(command) => refuse_commands(
                    &format!("return string.upper(...) == '{command}'"),
                    "ERR This Redis command is not allowed from script",
                ),
            };
            // The server caches the script under another hash, so every `EVALSHA` fails, and the client sends the source again.
            if words[0] == b"EVAL" {
                words[1].splice(..0, prelude.bytes());
            }
        }
        words
    }

    /// A request that the server answers with this error.
    fn refuse(&mut self, error: &str) -> Vec<Vec<u8>> {
        self.refused += 1;
        ["EVAL", "return { err = ARGV[1] }", "0", error].map(Vec::from).into()
    }
}

/// Lua code that returns false if the function's first argument is a command that only reads.
const ALLOW_READS: &str = "if ({ EXISTS = 1, GET = 1, MGET = 1, PTTL = 1, HGET = 1, HMGET = 1, HGETALL = 1, HEXISTS = 1 })[...] then return false end";

/// The body of a Lua function that takes a command and its arguments.
const USES_UNDECLARED_KEY: &str = "
    local words, declared = { ... }, {}
    for _, key in ipairs(KEYS) do declared[key] = true end
    local last = ({ INFO = 1, TIME = 1, PUBLISH = 1, DEL = #words, EXISTS = #words, MGET = #words, MSET = #words })[words[1]] or 2
    for at = 2, math.min(last, #words), words[1] == 'MSET' and 2 or 1 do
      if not declared[words[at]] then return true end
    end";

/// Lua code after which a command fails with `error` if a function with the body `is_refused` returns true for it.
fn refuse_commands(is_refused: &str, error: &str) -> String {
    format!(
        "local real, refusal = redis, [[{error}]]
        local function is_refused(...) {is_refused} end
        -- Before Redis 7, an error must be a string.
        local raised = real.REDIS_VERSION and {{ err = refusal }} or refusal
        local redis = setmetatable({{
          call = function(...) if is_refused(...) then error(raised, 0) end return real.call(...) end,
          pcall = function(...) if is_refused(...) then return {{ err = refusal }} end return real.pcall(...) end,
        }}, {{ __index = real }})\n"
    )
}

/// The slot of a key. Without `by_last_tag`, it is the one that Redis Cluster computes.
fn slot(key: &[u8], by_last_tag: bool) -> u16 {
    let mut braces = (0..key.len()).filter(|at| key[*at] == b'{');
    let brace = if by_last_tag { braces.next_back() } else { braces.next() };
    let after_brace = brace.map_or(&[][..], |at| &key[at + 1..]);
    let end = after_brace.iter().position(|byte| *byte == b'}').filter(|end| *end > 0);
    let shift = |crc: u16, _| if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
    let hashed = end.map_or(key, |end| &after_brace[..end]);
    hashed.iter().fold(0, |crc, byte| (0..8).fold(crc ^ (u16::from(*byte) << 8), shift)) % 16_384
}
