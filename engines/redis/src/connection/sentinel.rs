//! Which server is the master, by what the Sentinels say, and when that changes.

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
use crate::connection::dial::{self, Connection, Hook};
use crate::connection::shared::Shared;
use crate::error;
use crate::wire::sentinel::{Master, Report};

/// The pauses between two tries to reach a Sentinel.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// How often a Sentinel is asked that says nothing, to [confirm](crate::connection::confirm) the master.
pub(crate) const ASK_EVERY: Duration = Duration::from_secs(2);

/// How long the other Sentinels are waited for at most after the first has answered.
const OTHERS_MAX: Duration = Duration::from_secs(1);

/// The master of this name: of what a majority of the Sentinels say, or all that answer soon, the latest.
///
/// # Errors
/// If no Sentinel answers, or none knows a master of this name.
pub(crate) async fn master(shared: &Shared, sentinels: &[Address], name: &str) -> Result<Master> {
    let Shared { config, env, .. } = shared;
    let mut asked: FuturesUnordered<_> = sentinels.iter().map(|s| ask(shared, s, name)).collect();
    let (mut known, mut trouble, mut first) = (Vec::new(), None, None);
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
            // That the name is wrong says more than that another Sentinel is not there.
            Err(error) if trouble.as_ref().is_none_or(Error::is_transient) => trouble = Some(error),
            Err(_) => {}
        }
        if known.len() > sentinels.len() / 2 {
            break;
        }
    }
    match known.into_iter().max() {
        Some(master) => Ok(master),
        None => Err(trouble.expect("there is at least one Sentinel")),
    }
}

/// Connects to the first address of a Sentinel that knows the master, and returns its answer too.
async fn connection(
    shared: &Shared,
    sentinel: &Address,
    name: &str,
    hook: Option<Hook>,
) -> Result<(Connection, Master)> {
    let (config, server) = (&shared.config, &format!("Sentinel {sentinel}"));
    let logins = config.access.sentinel_logins.clone();
    let access = Access { logins, db: 0, user_may_be_password: false, ..config.access.clone() };
    let plain = Config { access, ..config.clone() };
    let failed = |error| {
        if error::says(&error, "NOAUTH") {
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
            let master = query(shared, &mut connection, sentinel, name).await?;
            Ok((connection, master))
        }
    })
    .await
}

/// Asks one Sentinel for the master, over a new connection.
pub(crate) async fn ask(shared: &Shared, sentinel: &Address, name: &str) -> Result<Master> {
    Ok(connection(shared, sentinel, name, None).await?.1)
}

/// Asks for the master, and records the [`Report`].
async fn query(
    shared: &Shared,
    connection: &mut Connection,
    sentinel: &Address,
    name: &str,
) -> Result<Master> {
    let unknown = || {
        Error::new(
            ErrorKind::InvalidInput,
            "connect",
            format!("the Sentinel {sentinel} knows no master `{name}`; `SENTINEL masters` lists the names"),
        )
    };
    // While a switch is under way, the first says where it leads to and the second where it comes from.
    let mut all = redis::Pipeline::with_capacity(3);
    for subcommand in ["GET-MASTER-ADDR-BY-NAME", "MASTER", "CKQUORUM"] {
        all.cmd("SENTINEL").arg(subcommand).arg(name);
    }
    let failed = |error| error::request("connect", &format!("Sentinel {sentinel}"), error);
    let asked = shared.env.now();
    let mut answers = connection.send_packed_commands(&all, 0, 3).await.map_err(failed)?;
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
    let facts: BTreeMap<String, String> = facts.map(|(key, value)| (text(key), text(value))).collect();
    let epoch = facts.get("config-epoch").and_then(|epoch| epoch.parse().ok()).unwrap_or(0);
    let count = |key| facts.get(key).and_then(|count| count.parse::<u16>().ok()).map_or(0, usize::from);
    let master = Master { reign: 0, epoch, address: Address { host: text(host), port } };
    let (sentinels, replicas) = (count("num-other-sentinels") + 1, count("num-slaves"));
    let report = Report { master: master.clone(), asked, sentinels, usable, replicas };
    shared.reports.send_modify(|reports| drop(reports.insert(sentinel.clone(), report)));
    Ok(master)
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

/// Whether this is the master for all Sentinels that answer, and they are a majority.
async fn all_name(shared: &Shared, sentinels: &[Address], name: &str, master: &Master) -> bool {
    let said = join_all(sentinels.iter().map(|sentinel| ask(shared, sentinel, name))).await;
    let said: Vec<_> = said.into_iter().flatten().collect();
    said.len() > sentinels.len() / 2 && said.iter().all(|one| one.address == master.address)
}

/// Listens to one Sentinel for as long as it runs, and notes whenever another master is announced. It is asked as
/// well: when it can be heard again after a while, and now and then.
pub(crate) async fn listen(shared: Arc<Shared>, sentinel: Address) {
    let Target::Sentinel { sentinels, master: name } = &shared.config.target else { return };
    let clock = &shared.env.clock;
    let mut backoff = BACKOFF;
    // What it has said before.
    let mut before: Option<Master> = None;
    // Pauses count from the start of a request, so that a report that is stale on arrival is replaced at once.
    loop {
        let began = clock.now();
        let news = Arc::new(Notify::new());
        let tell = Arc::clone(&news);
        let hook: Hook = Arc::new(move |_: PushInfo| {
            tell.notify_one();
            Ok::<(), redis::aio::SendError>(())
        });
        if let Ok((mut connection, _)) = connection(&shared, &sentinel, name, Some(hook)).await {
            for channel in ["+switch-master", "+monitor"] {
                // A user without the right to subscribe can still poll.
                let _ = connection.subscribe(channel).await;
            }
            while let (asked, reign, Ok(said)) =
                (clock.now(), shared.reign(), query(&shared, &mut connection, &sentinel, name).await)
            {
                backoff.reset();
                let mut master = Master { reign, ..said };
                // One that was not told of a change says what it said before it.
                if let Some(before) =
                    before.as_ref().filter(|b| b.epoch == master.epoch && b.address == master.address)
                {
                    master.reign = before.reign;
                }
                // A failover never causes this. Either an operator has replaced the master under the same
                // name, or this Sentinel has lost its state.
                let anew = before.as_ref().is_some_and(|before| {
                    before.reign == reign && before.epoch >= master.epoch && before.address != master.address
                });
                let agreed = anew && all_name(&shared, sentinels, name, &master).await;
                master.reign += u64::from(agreed);
                if agreed || !anew {
                    before = Some(master.clone());
                }
                shared.announce(master);
                tokio::select! {
                    () = news.notified() => {}
                    () = clock.sleep_until(asked + ASK_EVERY) => {}
                }
            }
        }
        clock.sleep_until(began + backoff.next_delay()).await;
    }
}
