//! Asks the Sentinels which server is the master, and listens for their announcements of a new one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::{Error, ErrorKind, Result};
use redis::{PushInfo, Value};
use tokio::sync::Notify;

use crate::config::{Access, Address, Config, Target};
use crate::connection::dial::{self, Connection, PushHandler};
use crate::connection::shared::Shared;
use crate::error;
use crate::wire::sentinel::{Master, Report};

/// The backoff between attempts to reach a Sentinel.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// How often a Sentinel is polled while it announces nothing. Its replies [confirm](crate::connection::confirm) the
/// master.
pub(crate) const ASK_EVERY: Duration = Duration::from_secs(2);

/// The maximum time to wait for the other Sentinels after the first has answered.
const OTHERS_MAX: Duration = Duration::from_secs(1);

/// Asks all Sentinels for the master with this name. Waits until a majority has answered, but only briefly after the
/// first answer, and returns the master with the highest epoch.
///
/// # Errors
/// If no Sentinel answers, or none knows a master of this name.
pub(crate) async fn master(shared: &Shared, sentinels: &[Address], name: &str) -> Result<Master> {
    let Shared { config, env, .. } = shared;
    let mut asked: FuturesUnordered<_> = sentinels.iter().map(|s| ask(shared, s, name)).collect();
    let (mut known, mut failure, mut first) = (Vec::new(), None, None);
    loop {
        let answer = match first {
            None => asked.next().await,
            Some(first) => {
                let share = config.timeout / u32::try_from(sentinels.len()).unwrap_or(u32::MAX);
                env.clock.in_time(first + share.min(OTHERS_MAX), asked.next()).await.flatten()
            }
        };
        let Some(answer) = answer else { break };
        match answer {
            Ok(master) => {
                known.push(master);
                first.get_or_insert_with(|| env.now());
            }
            // Keeps a permanent error, such as a wrong master name, because it is more useful than another Sentinel
            // being unreachable.
            Err(error) if failure.as_ref().is_none_or(Error::is_transient) => failure = Some(error),
            Err(_) => {}
        }
        if known.len() > sentinels.len() / 2 {
            break;
        }
    }
    match known.into_iter().max() {
        Some(master) => Ok(master),
        None => Err(failure.expect("there is at least one Sentinel")),
    }
}

/// Connects to a Sentinel, at the first of its IP addresses that knows the master. Returns the connection and that
/// master.
async fn connection(
    shared: &Shared,
    sentinel: &Address,
    name: &str,
    hook: Option<PushHandler>,
) -> Result<(Connection, Master)> {
    let (config, server) = (&shared.config, &format!("Sentinel {sentinel}"));
    let logins = config.access.sentinel_logins.clone();
    let access = Access { logins, db: 0, user_may_be_password: false, ..config.access.clone() };
    let plain = Config { access, ..config.clone() };
    let failed = |error| {
        if error::has_code(&error, "NOAUTH") {
            let message =
                "the Sentinel requires a password; add `sentinel_password=`, or set `REDISCLI_AUTH`";
            return Error::new(ErrorKind::Denied, "connect", message).with("server", server);
        }
        error::request("connect", server, error)
    };
    dial::first_ready((&plain, &shared.env), sentinel, server, |endpoint| {
        let hook = hook.clone();
        async move {
            let mut connection = endpoint.open(hook).await.map_err(failed)?;
            let master = query(shared, &mut connection, sentinel, name, false).await?;
            Ok((connection, master))
        }
    })
    .await
}

/// Asks one Sentinel for the master, over a new connection.
pub(crate) async fn ask(shared: &Shared, sentinel: &Address, name: &str) -> Result<Master> {
    Ok(connection(shared, sentinel, name, None).await?.1)
}

/// Asks for the master, optionally also for its replicas, and records the [`Report`].
async fn query(
    shared: &Shared,
    connection: &mut Connection,
    sentinel: &Address,
    name: &str,
    lists_replicas: bool,
) -> Result<Master> {
    let unknown = || {
        Error::new(
            ErrorKind::InvalidInput,
            "connect",
            format!("the Sentinel {sentinel} knows no master `{name}`; `SENTINEL masters` lists the names"),
        )
    };
    // The address comes from the first subcommand, because during a failover that already returns the new master, while
    // `MASTER` still describes the old one.
    let subcommands = ["GET-MASTER-ADDR-BY-NAME", "MASTER", "CKQUORUM"].into_iter();
    let subcommands = subcommands.chain(lists_replicas.then_some("REPLICAS"));
    let requests = subcommands.map(|subcommand| redis::cmd("SENTINEL").arg(subcommand).arg(name).take());
    let failed = |error| error::request("connect", &format!("Sentinel {sentinel}"), error);
    let asked = shared.env.now();
    let mut answers = connection.send_all(requests).await.map_err(failed)?;
    let mut known: Option<Vec<Fields>> = (answers.pop_if(|_| lists_replicas))
        .and_then(|answer| redis::from_redis_value(answer.extract_error().ok()?).ok());
    let usable = answers.pop().as_ref().and_then(usable);
    let mut answers = answers.into_iter().map(|answer| answer.extract_error().map_err(failed));
    let text = |value: Value| match value {
        Value::BulkString(bytes) => String::from_utf8(bytes).unwrap_or_default(),
        Value::SimpleString(text) => text,
        _ => String::new(),
    };
    let Some(Value::Array(address)) = answers.next().transpose()? else { return Err(unknown()) };
    let [host, port] = <[Value; 2]>::try_from(address).map_err(|_| unknown())?;
    let port = text(port).parse().map_err(|_| unknown())?;
    let facts =
        answers.next().transpose()?.and_then(|facts| facts.into_map_iter().ok()).ok_or_else(unknown)?;
    let facts: Fields = facts.map(|(key, value)| (text(key), text(value))).collect();
    let epoch = facts.get("config-epoch").and_then(|epoch| epoch.parse().ok()).unwrap_or(0);
    let count = |key| facts.get(key).and_then(|count| count.parse::<u16>().ok()).map_or(0, usize::from);
    let master = Master { generation: 0, epoch, address: Address { host: text(host), port } };
    // From the promotion until the other replicas follow, the Sentinel that runs a failover names the new master, but still
    // lists it as a replica of the old one.
    let is_named = |fields: &Fields| address_in(fields).is_none_or(|address| address == master.address);
    let is_promoted = !is_named(&facts);
    let own = match &mut known {
        Some(known) if is_promoted => known.extract_if(.., |replica| is_named(replica)).next(),
        _ => Some(facts.clone()).filter(|_| !is_promoted),
    };
    let report = Report {
        master: master.clone(),
        asked,
        sentinels: count("num-other-sentinels") + 1,
        usable,
        replicas: count("num-slaves").saturating_sub(is_promoted.into()),
        listed: known.and_then(|known| known.iter().map(listed).collect()),
        silence: own.map_or(Duration::MAX, |own| span(&own, "last-ok-ping-reply")),
        down_after: span(&facts, "down-after-milliseconds"),
        is_failing_over: !is_promoted
            && facts.get("flags").is_some_and(|it| it.contains("failover_in_progress")),
        is_connected: true,
    };
    shared.reports.send_modify(|reports| drop(reports.insert(sentinel.clone(), report)));
    Ok(master)
}

/// What a Sentinel reports about one server.
type Fields = BTreeMap<String, String>;

/// A field that counts milliseconds, or zero.
fn span(fields: &Fields, key: &str) -> Duration {
    Duration::from_millis(fields.get(key).and_then(|millis| millis.parse().ok()).unwrap_or(0))
}

fn address_in(fields: &Fields) -> Option<Address> {
    Some(Address { host: fields.get("ip")?.clone(), port: fields.get("port")?.parse().ok()? })
}

/// A replica's entry for [`Report::listed`].
fn listed(replica: &Fields) -> Option<(String, Duration)> {
    let absence = span(replica, "last-ok-ping-reply").max(span(replica, "master-link-down-time"));
    // The Sentinel has never seen it follow any master. After a failover, the old master is listed in this way.
    let absence = if replica.get("master-host")? == "?" { Duration::MAX } else { absence };
    Some((address_in(replica)?.to_string(), absence))
}

/// The number in `OK 3 usable Sentinels…` or `NOQUORUM 1 usable Sentinels…`.
fn usable(answer: &Value) -> Option<usize> {
    let text = match answer {
        Value::SimpleString(text) => text.strip_prefix("OK ")?,
        Value::ServerError(error) => error.details()?,
        _ => return None,
    };
    text.split_once(" usable")?.0.parse::<u16>().ok().map(usize::from)
}

/// Whether a majority of the Sentinels answer, and all of those name this master.
async fn all_agree_on(shared: &Shared, sentinels: &[Address], name: &str, master: &Master) -> bool {
    let said = join_all(sentinels.iter().map(|sentinel| ask(shared, sentinel, name))).await;
    let said: Vec<_> = said.into_iter().flatten().collect();
    said.len() > sentinels.len() / 2 && said.iter().all(|one| one.address == master.address)
}

/// Follows one Sentinel until the task is aborted, and records each master that it names. The Sentinel is queried after
/// each reconnect, after each of its announcements, for each inquiry, and every [`ASK_EVERY`].
pub(crate) async fn listen(shared: Arc<Shared>, sentinel: Address) {
    let Target::Sentinel { sentinels, master: name } = &shared.config.target else { return };
    let clock = &shared.env.clock;
    let (mut backoff, mut inquiry, mut is_inquiry) = (BACKOFF, shared.inquiry.subscribe(), false);
    // The master that this Sentinel named last.
    let mut previous: Option<Master> = None;
    // Each pause counts from the start of the request before it, so that a slow reply, which is stale when it arrives,
    // is followed by a new request at once.
    loop {
        let began = clock.now();
        let announced = Arc::new(Notify::new());
        let notifier = Arc::clone(&announced);
        let hook: PushHandler = Arc::new(move |_: PushInfo| {
            notifier.notify_one();
            Ok::<(), redis::aio::SendError>(())
        });
        if let Ok((mut connection, _)) = connection(&shared, &sentinel, name, Some(hook)).await {
            for channel in ["+switch-master", "+monitor"] {
                // A user without the right to subscribe can still poll.
                let _ = connection.subscribe(channel).await;
            }
            while let (asked, generation, Ok(said)) = (
                clock.now(),
                shared.generation(),
                query(&shared, &mut connection, &sentinel, name, is_inquiry).await,
            ) {
                backoff.reset();
                let mut master = Master { generation, ..said };
                // If this Sentinel repeats its previous answer, it may not know that an operator has replaced the
                // master. Its answer keeps the old generation, so that it cannot override the new master.
                if let Some(previous) =
                    previous.as_ref().filter(|b| b.epoch == master.epoch && b.address == master.address)
                {
                    master.generation = previous.generation;
                }
                // The address has changed without a higher epoch, which a failover never causes. Either an operator has
                // replaced the master under the same name, or this Sentinel has lost its state. A new generation begins
                // only if the other Sentinels agree.
                let was_reset = previous.as_ref().is_some_and(|previous| {
                    previous.generation == generation
                        && previous.epoch >= master.epoch
                        && previous.address != master.address
                });
                let agreed = was_reset && all_agree_on(&shared, sentinels, name, &master).await;
                master.generation += u64::from(agreed);
                if agreed || !was_reset {
                    previous = Some(master.clone());
                }
                shared.announce(master);
                is_inquiry = tokio::select! {
                    biased;
                    _ = inquiry.changed() => true,
                    () = announced.notified() => false,
                    () = clock.sleep_until(asked + ASK_EVERY) => false,
                };
            }
        }
        shared.reports.send_modify(|reports| {
            reports.entry(sentinel.clone()).and_modify(|report| report.is_connected = false);
        });
        clock.sleep_until(began + backoff.next_delay()).await;
    }
}
