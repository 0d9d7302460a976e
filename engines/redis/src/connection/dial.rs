//! Opens one connection to one server: the socket, TLS and the login.
//!
//! redis-rs does not accept a rustls configuration, so this module opens the stream and hands it to redis-rs.

use std::io;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::select_ok;
use leasehold_core::kit::failover;
use leasehold_core::{Env, Result};
use redis::aio::{AsyncPushSender, ConnectionLike, MultiplexedConnection};
use redis::{AsyncConnectionConfig, Cmd, Pipeline, RedisError, RedisFuture, RedisResult, Value};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::AbortHandle;
use tokio_rustls::TlsConnector;

use crate::config::{Address, Config};
use crate::connection::login;
use crate::error;
use crate::wire::origin;

/// Receives the server's push messages.
pub(crate) type PushHandler = Arc<dyn AsyncPushSender>;

/// A connection to one server. Dropping the last clone closes it, even if a write is blocked.
#[derive(Clone)]
pub(crate) struct Connection {
    inner: MultiplexedConnection,
    /// In a cluster, counts the commands that get no reply.
    pub(crate) failures: Option<Arc<AtomicU64>>,
    /// In a cluster, the address that this connection was opened to.
    pub(crate) node: Option<Arc<Address>>,
    _driver: Arc<AbortOnDrop>,
}

impl Connection {
    /// Sends the requests together. An error of the server stays in its reply.
    pub(crate) async fn send_all(
        &mut self,
        requests: impl IntoIterator<Item = Cmd>,
    ) -> RedisResult<Vec<Value>> {
        let mut pipeline = Pipeline::new();
        requests.into_iter().for_each(|request| _ = pipeline.add_command(request));
        self.inner.send_packed_commands(&pipeline, 0, pipeline.len()).await
    }

    /// Asks the server to announce each `FLUSHDB` and `FLUSHALL`. With `OPTIN` it tracks no key. Many hosted servers refuse.
    pub(crate) async fn watch_flushes(&mut self) {
        let _ = self.inner.send_packed_command(redis::cmd("CLIENT").arg(&["TRACKING", "ON", "OPTIN"])).await;
    }

    /// Completes a redirection to `:PORT`, which means this connection's host. redis-rs would not follow it.
    /// Also adds this node to a script's report about its master.
    fn with_node(&self, mut reply: Value) -> Value {
        let Some(node @ Address { host, .. }) = self.node.as_deref() else { return reply };
        origin::add_node(&mut reply, node);
        if let Value::ServerError(error) = &reply
            && let code @ ("ASK" | "MOVED") = error.code()
            && let Some((slot, port)) = error.details().and_then(|details| details.split_once(" :"))
            && port.parse::<u16>().is_ok()
        {
            return redis::parse_redis_value(format!("-{code} {slot} {host}:{port}\r\n").as_bytes())
                .unwrap_or(reply);
        }
        reply
    }
}

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Deref for Connection {
    type Target = MultiplexedConnection;

    fn deref(&self) -> &MultiplexedConnection {
        &self.inner
    }
}

impl DerefMut for Connection {
    fn deref_mut(&mut self) -> &mut MultiplexedConnection {
        &mut self.inner
    }
}

impl ConnectionLike for Connection {
    fn req_packed_command<'a>(&'a mut self, cmd: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(async move {
            let reply = self.inner.send_packed_command(cmd).await;
            if let (Err(_), Some(failures)) = (&reply, &self.failures) {
                failures.fetch_add(1, Ordering::SeqCst);
            }
            reply.map(|reply| self.with_node(reply))
        })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        self.inner.req_packed_commands(pipeline, offset, count)
    }

    fn get_db(&self) -> i64 {
        self.inner.get_db()
    }
}

/// Where a server listens.
#[derive(Clone)]
pub(crate) enum Location {
    /// The host, whose name TLS verifies, and the IP address to use. Without one, all of the host's addresses are tried at once.
    Tcp(Address, Option<SocketAddr>),
    Socket(PathBuf),
}

/// One server, and the settings to connect to it with.
pub(crate) struct Endpoint<'a> {
    pub(crate) config: &'a Config,
    pub(crate) env: &'a Env,
    pub(crate) location: Location,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

impl Endpoint<'_> {
    /// Connects and logs in, within the timeout. `hook` receives the server's push messages.
    pub(crate) async fn open(&self, hook: Option<PushHandler>) -> RedisResult<Connection> {
        let mut settings = AsyncConnectionConfig::new().set_response_timeout(Some(self.config.timeout));
        if let Some(hook) = hook {
            settings = settings.set_push_sender(hook);
        }
        self.open_with(&settings).await
    }

    /// Like [`open`](Self::open), but with the settings that redis-rs's cluster client has prepared.
    pub(crate) async fn open_with(&self, settings: &AsyncConnectionConfig) -> RedisResult<Connection> {
        let tls = &self.tls();
        let attempt = |login| async move {
            let stream = self.stream(tls.as_ref()).await?;
            let (inner, driver) =
                MultiplexedConnection::new_with_config(&login, stream, settings.clone()).await?;
            Ok(Connection {
                inner,
                failures: None,
                node: None,
                _driver: Arc::new(AbortOnDrop(tokio::spawn(driver).abort_handle())),
            })
        };
        let opening = Box::pin(login::first_accepted(&self.config.access, self.env, attempt));
        let opened = self.env.clock.in_time(self.env.now() + self.config.timeout, opening).await;
        opened.unwrap_or_else(|| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
    }

    fn tls(&self) -> Option<TlsConnector> {
        self.config.access.tls_setup.as_ref().map(|setup| TlsConnector::from(Arc::new(setup.config())))
    }

    async fn stream(&self, tls: Option<&TlsConnector>) -> RedisResult<Box<dyn Stream>> {
        let (address, ip) = match &self.location {
            Location::Socket(path) => return Ok(Box::new(crate::system::connect_socket(path).await?)),
            Location::Tcp(address, ip) => (address, *ip),
        };
        let tcp = tcp(address, ip).await?;
        tcp.set_nodelay(true)?;
        let Some(tls) = tls else { return Ok(Box::new(tcp)) };
        let name = ServerName::try_from(address.host.clone())
            .map_err(|_| invalid(format!("`{}` is not a valid host name for TLS", address.host)))?;
        Ok(Box::new(tls.connect(name, tcp).await?))
    }
}

async fn tcp(address: &Address, ip: Option<SocketAddr>) -> io::Result<TcpStream> {
    let ips: Vec<SocketAddr> = match ip {
        Some(ip) => vec![ip],
        None => failover::resolve(&address.host, address.port).await?,
    };
    if ips.is_empty() {
        return Err(io::Error::other(format!("the host `{}` has no IP address", address.host)));
    }
    Ok(select_ok(ips.into_iter().map(|ip| Box::pin(TcpStream::connect(ip)))).await?.0)
}

fn invalid(why: String) -> RedisError {
    (redis::ErrorKind::InvalidClientConfig, "TLS", why).into()
}

/// Runs `attempt` on the IP addresses of a host until one succeeds, within the timeout. `server` names the host in errors.
pub(crate) async fn first_ready<'a, T, F: Future<Output = Result<T>>>(
    (config, env): (&'a Config, &'a Env),
    address: &Address,
    server: &str,
    mut attempt: impl FnMut(Endpoint<'a>) -> F,
) -> Result<T> {
    let attempt = |ip| attempt(Endpoint { config, env, location: Location::Tcp(address.clone(), Some(ip)) });
    let until = env.now() + config.timeout;
    let ready = failover::first_resolved(env, until, (&address.host, address.port), attempt).await;
    ready.unwrap_or_else(|| Err(error::no_answer(server)))
}
