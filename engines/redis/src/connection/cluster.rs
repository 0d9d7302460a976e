//! Connects to a cluster, with node connections that [`dial`] opens.
//!
//! redis-rs opens node connections through [`Connect`], a static function whose only input that we can choose freely is
//! the login. To get the configuration there, each cluster client is registered in a global map under a number, and
//! redis-rs is given that number as the user name. The number is never sent to a server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use leasehold_core::kit::failover;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Env, Error, ErrorKind, Result};
use redis::cluster::ClusterClient;
use redis::cluster_async::Connect;
use redis::{
    AsyncConnectionConfig, ConnectionAddr, IntoConnectionInfo, ProtocolVersion, RedisError, RedisFuture,
    Value, cmd,
};

use crate::config::{Address, Config};
use crate::connection::dial::{self, Connection, Endpoint, Location, PushHandler};
use crate::error;

/// The minimum and maximum backoff before redis-rs retries a request. Its default minimum is longer than most timeouts.
const RETRY_MILLIS: (u64, u64) = (5, 250);

/// Connections to the nodes of a cluster.
pub(crate) type ClusterConnection = redis::cluster_async::ClusterConnection<Connection>;

/// What one cluster client needs to connect to a node.
struct Connector {
    config: Config,
    env: Env,
    /// The IP address at which the seed has answered. Only the first connection uses it.
    seed: Mutex<Option<Location>>,
    failures: Arc<AtomicU64>,
    /// The first failure of the credential callback. redis-rs would pass it on only as text.
    callback_failure: Arc<OnceLock<RedisError>>,
}

fn connectors() -> MutexGuard<'static, BTreeMap<u64, Arc<Connector>>> {
    static CONNECTORS: Mutex<BTreeMap<u64, Arc<Connector>>> = Mutex::new(BTreeMap::new());
    CONNECTORS.lock().unpoisoned()
}

/// A cluster client's entry in the global map of connectors. After this is dropped, the client can no longer connect to
/// nodes.
pub(crate) struct Registration {
    number: u64,
    /// The number of requests to the cluster's nodes that have failed without a reply.
    pub(crate) failures: Arc<AtomicU64>,
    /// The host of the seed, at which the nodes that announce no host are reached.
    pub(crate) seed_host: String,
}

impl Registration {
    fn new(connector: Connector, seed_host: String) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let failures = Arc::clone(&connector.failures);
        connectors().insert(number, Arc::new(connector));
        Self { number, failures, seed_host }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        connectors().remove(&self.number);
    }
}

impl Connect for Connection {
    fn connect_with_config<'a, T>(info: T, settings: AsyncConnectionConfig) -> RedisFuture<'a, Self>
    where
        T: IntoConnectionInfo + Send + 'a,
    {
        Box::pin(async move {
            let info = info.into_connection_info()?;
            let number = info.redis_settings().username().and_then(|number| number.parse::<u64>().ok());
            let connector = number.and_then(|number| connectors().get(&number).cloned());
            let (Some(connector), ConnectionAddr::Tcp(host, port)) = (connector, info.addr()) else {
                return Err((redis::ErrorKind::Io, "the connection to the cluster is closed").into());
            };
            let seed = connector.seed.lock().unpoisoned().take();
            let location =
                seed.unwrap_or_else(|| Location::Tcp(Address { host: host.clone(), port: *port }, None));
            let endpoint = Endpoint { config: &connector.config, env: &connector.env, location };
            let mut connection = endpoint.open_with(&settings).await.inspect_err(|failure| {
                if error::is_callback_failure(failure) {
                    connector.callback_failure.get_or_init(|| failure.clone());
                }
            })?;
            connection.failures = Some(Arc::clone(&connector.failures));
            connection.node = Some(Arc::new(Address { host: host.clone(), port: *port }));
            // Nothing waits for the reply, which would cost each node a round trip.
            let mut watching = connection.clone();
            tokio::spawn(async move { watching.watch_flushes().await });
            Ok(connection)
        })
    }
}

/// Connects to the cluster of these seeds. `hook` receives the push messages of all nodes. If this `replaces` a connection, it
/// skips the seeds that report the cluster as down, because they may not know of a failover.
pub(crate) async fn connect(
    (config, env): (&Config, &Env),
    seeds: &[Address],
    hook: PushHandler,
    replaces: bool,
) -> Result<(ClusterConnection, Registration)> {
    let failed = |error| error::request("connect", &config.target.to_string(), error);
    // redis-rs would wait for every seed, including unreachable ones, so it is given only one seed that is known to
    // work.
    let (seed, location) = first_seed((config, env), seeds, replaces).await?;
    let callback_failure = Arc::default();
    let registration = Registration::new(
        Connector {
            config: config.clone(),
            env: env.clone(),
            seed: Mutex::new(Some(location)),
            failures: Arc::default(),
            callback_failure: Arc::clone(&callback_failure),
        },
        seed.host.clone(),
    );
    let client = ClusterClient::builder([ConnectionAddr::Tcp(seed.host, seed.port)])
        .username(registration.number.to_string())
        .use_protocol(ProtocolVersion::RESP3)
        .connection_timeout(config.timeout)
        .response_timeout(config.timeout)
        .min_retry_wait(RETRY_MILLIS.0)
        .max_retry_wait(RETRY_MILLIS.1)
        .push_sender(hook)
        .build()
        .map_err(failed)?;
    let connected = client.get_async_generic_connection().await;
    Ok((connected.map_err(|error| failed(callback_failure.get().cloned().unwrap_or(error)))?, registration))
}

/// Finds the first seed that knows the cluster's slots. Also returns the location at which that seed answered.
async fn first_seed(
    (config, env): (&Config, &Env),
    seeds: &[Address],
    must_serve: bool,
) -> Result<(Address, Location)> {
    let attempt = |seed: Address| async move {
        let server = &seed.to_string();
        let (location, _) =
            dial::first_ready((config, env), &seed, server, |at| check_seed(at, server, must_serve)).await?;
        Ok((seed, location))
    };
    let ready = failover::first_ready(env, env.now() + config.timeout, seeds.to_vec(), attempt).await;
    ready.unwrap_or_else(|| Err(error::no_answer(&config.target.to_string())))
}

/// The ids of the nodes that serve slots, as this seed knows them.
pub(crate) async fn node_ids(context: (&Config, &Env), seed: &Address) -> Result<BTreeSet<Vec<u8>>> {
    let server = &seed.to_string();
    let (_, slots) = dial::first_ready(context, seed, server, |at| check_seed(at, server, false)).await?;
    let nodes = slots.iter().filter_map(Value::as_sequence).flatten().filter_map(Value::as_sequence);
    Ok(nodes.filter_map(|node| redis::from_redis_value_ref(node.get(2)?).ok()).collect())
}

/// Checks that a seed knows the cluster's slots. Returns its location and its reply to `CLUSTER SLOTS`.
async fn check_seed(
    endpoint: Endpoint<'_>,
    server: &str,
    must_serve: bool,
) -> Result<(Location, Vec<Value>)> {
    let failed = |error| error::request("connect", server, error);
    let mut connection = endpoint.open(None).await.map_err(failed)?;
    // Any command with a key shows that, and needs no further right.
    if must_serve
        && let Err(error) = cmd("EXISTS").arg("leasehold:{set}").exec_async(&mut connection).await
        && error::has_code(&error, "CLUSTERDOWN")
    {
        return Err(failed(error));
    }
    let slots: Vec<Value> = cmd("CLUSTER").arg("SLOTS").query_async(&mut connection).await.map_err(failed)?;
    if slots.is_empty() {
        let message = "the node knows no slots; wait until it has joined the cluster";
        return Err(Error::new(ErrorKind::Unavailable, "connect", message).with("server", server));
    }
    Ok((endpoint.location, slots))
}
