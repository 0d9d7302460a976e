//! Connects to the target of a configuration, and prepares the connection for requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join3;
use leasehold_core::Result;
use redis::aio::AsyncPushSender;
use redis::{Cmd, RedisResult, cmd};

use crate::config::{Address, Target};
use crate::connection::cluster::{self, Registration};
use crate::connection::dial::{self, Connection, Endpoint, Location};
use crate::connection::reconnect::Shared;
use crate::connection::sentinel::{self, Master};
use crate::connection::session::{self, BlockingBatcher, Wire};
use crate::connection::setup;
use crate::error;

/// A new connection.
pub(crate) struct Made {
    pub(crate) wire: Wire,
    /// A second connection to the same server, for `WAIT`, which blocks its connection.
    pub(crate) replicated: Option<BlockingBatcher>,
    pub(crate) master: Option<Master>,
    /// Whether the server was too full to subscribe the inbox.
    pub(crate) unsubscribed: bool,
    /// In a cluster: must live as long as the connection.
    pub(crate) registration: Option<Registration>,
}

/// Receives the server's push messages.
pub(crate) type Hook = Arc<dyn AsyncPushSender>;

/// Connects and subscribes the inbox. With Sentinels, `led_to` is the master, if they need not be asked.
pub(crate) async fn connect(shared: &Shared, led_to: Option<Master>, hook: Hook) -> Result<Made> {
    let Shared { config, env, .. } = shared;
    match &config.target {
        Target::Cluster(seeds) => {
            let (connection, registration) = cluster::connect((config, env), seeds, hook).await?;
            let (wire, registration) = (Wire::Cluster(connection), Some(registration));
            Ok(Made { wire, replicated: None, master: None, unsubscribed: false, registration })
        }
        Target::Server(address) => to_host(shared, address, &hook).await,
        Target::Socket(path) => {
            leasehold_core::system::check_unix_socket()?;
            let endpoint = Endpoint { config, env, location: Location::Socket(path.clone()) };
            prepare(shared, candidate(shared, endpoint, &hook).await?).await
        }
        Target::Sentinel { sentinels, master } => {
            let master = match led_to {
                Some(master) => master,
                None => {
                    let reign = shared.reign();
                    let mut asked = sentinel::master(shared, sentinels, master).await?;
                    asked.reign = reign;
                    // The Sentinels that answer first may not know of a failover that another has announced.
                    match &*shared.master.borrow() {
                        Some(known) if *known > asked => known.clone(),
                        _ => asked,
                    }
                }
            };
            let made = to_host(shared, &master.address, &hook).await?;
            Ok(Made { master: Some(master), ..made })
        }
    }
}

/// Connects to the first IP address of a host at which a master can serve.
async fn to_host(shared: &Shared, address: &Address, hook: &Hook) -> Result<Made> {
    let Shared { config, env, .. } = shared;
    let server = config.target.to_string();
    prepare(
        shared,
        dial::first_ready((config, env), address, &server, |at| candidate(shared, at, hook)).await?,
    )
    .await
}

/// A connection to a master that can serve.
struct Candidate<'a> {
    endpoint: Endpoint<'a>,
    connection: Connection,
    /// Push messages are dropped until this is set, so that closing another candidate is not taken for a lost connection.
    chosen: Arc<AtomicBool>,
    /// The result of [`end_of`].
    end: Option<Cmd>,
    subscribed: RedisResult<()>,
}

async fn candidate<'a>(shared: &Shared, endpoint: Endpoint<'a>, hook: &Hook) -> Result<Candidate<'a>> {
    let config = endpoint.config;
    let chosen = Arc::new(AtomicBool::new(false));
    let (hook, listens) = (Arc::clone(hook), Arc::clone(&chosen));
    let hook: Hook =
        Arc::new(move |news| if listens.load(Ordering::SeqCst) { hook.send(news) } else { Ok(()) });
    let opened = endpoint.open(Some(hook)).await;
    let mut connection =
        opened.map_err(|error| error::request("connect", &config.target.to_string(), error))?;
    let (is_master, end, subscribed) = join3(
        setup::check_master(config, &mut connection.clone()),
        end_of(&mut connection.clone()),
        connection.subscribe(shared.inbox_channel()),
    )
    .await;
    is_master.map(|()| Candidate { endpoint, connection, chosen, end, subscribed })
}

/// Kills the previous connections, and opens the connection for `WAIT`.
async fn prepare(shared: &Shared, candidate: Candidate<'_>) -> Result<Made> {
    let Candidate { endpoint, mut connection, chosen, end, subscribed } = candidate;
    let config = &shared.config;
    let failed = |error| error::request("connect", &config.target.to_string(), error);
    chosen.store(true, Ordering::SeqCst);
    // First, because a request in flight on an old connection must not run after one on the new connection.
    let ends = shared.ends();
    for end in &ends {
        connection.send_packed_command(end).await.map_err(failed)?;
    }
    shared.forget_ends(ends.len());
    shared.add_end(end);
    // Holds are renewed without the inbox, and waiters poll.
    let unsubscribed = match subscribed {
        Ok(()) => false,
        Err(error) if error::says(&error, "OOM") => true,
        Err(error) => return Err(failed(error)),
    };
    let replicated = match config.wait_replicas {
        0 => None,
        replicas => {
            let mut connection = endpoint.open(None).await.map_err(failed)?;
            shared.add_end(end_of(&mut connection).await);
            Some(session::replica_batcher(connection, shared.runtime.clone(), replicas, config.timeout / 2))
        }
    };
    Ok(Made { wire: Wire::One(connection), replicated, master: None, unsubscribed, registration: None })
}

/// The command that kills this connection from another one; `None` without `CLIENT INFO` (Redis 6.2). Client ids restart with the
/// server, so the address must match too.
async fn end_of(connection: &mut Connection) -> Option<Cmd> {
    let told: String = cmd("CLIENT").arg("INFO").query_async(connection).await.ok()?;
    let of = |key: &str| told.split(' ').find_map(|fact| fact.strip_prefix(key));
    let mut end = cmd("CLIENT");
    end.arg("KILL").arg("ID").arg(of("id=")?).arg("ADDR").arg(of("addr=")?);
    Some(end)
}
