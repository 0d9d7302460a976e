//! Connects to the target of a configuration, and prepares the connection for requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join3;
use leasehold_core::Result;
use redis::{Cmd, RedisResult, cmd};
use tokio::sync::{Notify, watch};

use crate::config::{Address, Target};
use crate::connection::dial::{self, Connection, Endpoint, Hook, Location};
use crate::connection::session::{self, Made, Session, Wire};
use crate::connection::shared::Shared;
use crate::connection::{cluster, sentinel, setup};
use crate::error;
use crate::wire::sentinel::Master;

impl Shared {
    /// One try to connect; to this master, or the Sentinels are asked for it.
    pub(super) async fn connect(self: &Arc<Self>, master: Option<Master>) -> Result<Session> {
        let (broken, replaced) = (Arc::new(Notify::new()), watch::Sender::new(false));
        let (shared, tell, over) = (Arc::downgrade(self), Arc::clone(&broken), replaced.clone());
        let hook: Hook = Arc::new(move |news| {
            if let Some(shared) = shared.upgrade()
                && !*over.borrow()
            {
                shared.receive(&tell, &news);
            }
            Ok::<(), redis::aio::SendError>(())
        });
        let made = to_target(self, master, hook).await?;
        let session = Session::new(made, self.runtime.clone(), broken, replaced);
        for key in self.foreign.keys() {
            self.watch_key(&session, &key).await;
        }
        Ok(session)
    }
}

/// Connects and subscribes the inbox. With Sentinels, `led_to` is the master, if they need not be asked.
async fn to_target(shared: &Shared, led_to: Option<Master>, hook: Hook) -> Result<Made> {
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
    let first = dial::first_ready((config, env), address, &server, |at| candidate(shared, at, hook)).await?;
    prepare(shared, first).await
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
