//! Opens a session: connects to the configured target, and prepares the connection for requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join4;
use leasehold_core::Result;
use redis::{Cmd, RedisResult, cmd};
use tokio::sync::{Notify, watch};

use crate::config::{Address, Target};
use crate::connection::dial::{self, Connection, Endpoint, Location, PushHandler};
use crate::connection::session::{Session, SessionParts, Transport};
use crate::connection::shared::Shared;
use crate::connection::{cluster, sentinel, setup};
use crate::error;
use crate::wire::sentinel::Master;

impl Shared {
    /// Makes one attempt to open a session. With Sentinels, it connects to `master`, or asks them for the master if
    /// that is `None`.
    pub(super) async fn connect(self: &Arc<Self>, master: Option<Master>) -> Result<Session> {
        let (broken, replaced) = (Arc::new(Notify::new()), watch::Sender::new(false));
        let (shared, on_failure, is_replaced) = (Arc::downgrade(self), Arc::clone(&broken), replaced.clone());
        let hook: PushHandler = Arc::new(move |message| {
            if let Some(shared) = shared.upgrade()
                && !*is_replaced.borrow()
            {
                shared.receive(&on_failure, &message);
            }
            Ok::<(), redis::aio::SendError>(())
        });
        let parts = to_target(self, master, hook).await?;
        let session =
            Session::new(parts, self.runtime.clone(), broken, replaced, Arc::clone(&self.key_rules));
        for key in self.foreign.keys() {
            self.watch_key(&session, &key).await;
        }
        Ok(session)
    }
}

/// Connects to the configured target and, outside a cluster, subscribes to the inbox. With Sentinels, `announced` is
/// the master if it is already known.
async fn to_target(shared: &Shared, announced: Option<Master>, hook: PushHandler) -> Result<SessionParts> {
    let Shared { config, env, .. } = shared;
    match &config.target {
        Target::Cluster(seeds) => {
            let replaces = !shared.runs.lock().await.ids.is_empty();
            let (connection, registration) = cluster::connect((config, env), seeds, hook, replaces).await?;
            let (transport, registration) = (Transport::Cluster(connection), Some(registration));
            Ok(SessionParts { transport, location: None, master: None, unsubscribed: false, registration })
        }
        Target::Server(address) => to_host(shared, address, &hook).await,
        Target::Socket(path) => {
            leasehold_core::system::check_unix_socket()?;
            let endpoint = Endpoint { config, env, location: Location::Socket(path.clone()) };
            prepare(shared, candidate(shared, endpoint, &hook).await?).await
        }
        Target::Sentinel { sentinels, master } => {
            let master = match announced {
                Some(master) => master,
                None => {
                    let generation = shared.generation();
                    let mut asked = sentinel::master(shared, sentinels, master).await?;
                    asked.generation = generation;
                    // The Sentinels that answer first may not know of a failover that another has announced.
                    match &*shared.master.borrow() {
                        Some(known) if *known > asked => known.clone(),
                        _ => asked,
                    }
                }
            };
            let parts = to_host(shared, &master.address, &hook).await?;
            Ok(SessionParts { master: Some(master), ..parts })
        }
    }
}

/// Connects to the first of the host's IP addresses at which a master is ready to serve.
async fn to_host(shared: &Shared, address: &Address, hook: &PushHandler) -> Result<SessionParts> {
    let Shared { config, env, .. } = shared;
    let server = config.target.to_string();
    let first = dial::first_ready((config, env), address, &server, |at| candidate(shared, at, hook)).await?;
    prepare(shared, first).await
}

/// A connection to a master that is ready to serve. If a host has several IP addresses, there may be several
/// candidates, of which one is chosen.
struct Candidate<'a> {
    endpoint: Endpoint<'a>,
    connection: Connection,
    /// Set when this candidate is chosen. Until then its push messages are dropped, so that closing an unused candidate
    /// is not mistaken for the loss of the session's connection.
    chosen: Arc<AtomicBool>,
    /// The command that kills this connection, from [`kill_command`].
    kill: Option<Cmd>,
    subscribed: RedisResult<()>,
}

async fn candidate<'a>(shared: &Shared, endpoint: Endpoint<'a>, hook: &PushHandler) -> Result<Candidate<'a>> {
    let config = endpoint.config;
    let chosen = Arc::new(AtomicBool::new(false));
    let (hook, is_chosen) = (Arc::clone(hook), Arc::clone(&chosen));
    let hook: PushHandler =
        Arc::new(move |message| if is_chosen.load(Ordering::SeqCst) { hook.send(message) } else { Ok(()) });
    let opened = endpoint.open(Some(hook)).await;
    let mut connection =
        opened.map_err(|error| error::request("connect", &config.target.to_string(), error))?;
    let (is_master, kill, (), subscribed) = join4(
        setup::check_master(config, &mut connection.clone()),
        kill_command(&mut connection.clone()),
        connection.clone().watch_flushes(),
        connection.subscribe(shared.inbox_channel()),
    )
    .await;
    is_master.map(|()| Candidate { endpoint, connection, chosen, kill, subscribed })
}

/// Kills the previous connections.
async fn prepare(shared: &Shared, candidate: Candidate<'_>) -> Result<SessionParts> {
    let Candidate { endpoint, mut connection, chosen, kill, subscribed } = candidate;
    let config = &shared.config;
    let failed = |error| error::request("connect", &config.target.to_string(), error);
    chosen.store(true, Ordering::SeqCst);
    // Kills the old connections before any request is sent, because a request that is still in flight on one of them
    // must not run after a request on the new connection.
    let kills = shared.pending_kills();
    for kill in &kills {
        connection.send_packed_command(kill).await.map_err(failed)?;
    }
    shared.forget_kills(kills.len());
    shared.add_kill(kill);
    // A server that is out of memory may refuse the subscription. The session is usable anyway, because renewals do not
    // need the inbox, and waiters also poll.
    let unsubscribed = match subscribed {
        Ok(()) => false,
        Err(error) if error::has_code(&error, "OOM") => true,
        Err(error) => return Err(failed(error)),
    };
    let (transport, location) = (Transport::Single(connection), Some(endpoint.location));
    Ok(SessionParts { transport, location, master: None, unsubscribed, registration: None })
}

/// Builds the command with which a later connection can kill this one. Returns `None` if `CLIENT INFO` is unavailable,
/// as before Redis 6.2. The command names the address as well as the id, because client ids start over when the server
/// restarts.
async fn kill_command(connection: &mut Connection) -> Option<Cmd> {
    let info: String = cmd("CLIENT").arg("INFO").query_async(connection).await.ok()?;
    let field = |key: &str| info.split(' ').find_map(|fact| fact.strip_prefix(key));
    let mut kill = cmd("CLIENT");
    kill.arg("KILL").arg("ID").arg(field("id=")?).arg("ADDR").arg(field("addr=")?);
    Some(kill)
}
