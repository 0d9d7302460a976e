//! One short story through each proxy and provider of the testkit's list.

use std::any::Any;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use leasehold::job::Ran;
use leasehold::{Client, Guard, IfFree, Name};
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::postgres::Pooler;
use leasehold_testkit::proxy::failover::FailoverProxy;
use leasehold_testkit::proxy::limited_pooler::{LimitedPooler, Refusal};
use leasehold_testkit::proxy::played::{ALL, Relay};
use leasehold_testkit::proxy::{Proxy, mysql, redis};
use leasehold_testkit::redis::Redis;
use tokio::task::JoinHandle;

use super::TTL;
use crate::seen::Seen;
use crate::servers::database::{Database, Sql};
use crate::setup::Setup;
use crate::stack::with_option;
use crate::test::Test;
use crate::verdict::{Verdict, ensure};

pub(super) fn tests() -> Vec<Test> {
    let tests = ALL.iter().map(|played| {
        Test::new(format!("proxies::{}", played.name), move |setup| Box::pin(story(setup, played.relay)))
            .on(played.schemes)
    });
    tests.collect()
}

/// One client is behind the relay. The other connects directly, so that an outage cannot end its session locks.
async fn story(setup: Setup, relay: Relay) -> Verdict {
    let stage = Stage::start(&setup, relay).await?;
    let (probe, seen) = (setup.probe_at(&stage.relayed).await?, Arc::new(Seen::default()));
    let client = Client::builder_dyn(probe.engine.clone()).ttl(TTL).observer(seen.clone()).spawn()?;
    let other = setup.client_at(&stage.direct, TTL).await?;

    // Requests go directly to the engine here, because a client would hide a failed first attempt by repeating it.
    let (locked, tried) = (probe.claim("locked", TTL), probe.claim("tried", TTL));
    probe.join(&locked).await?.held()?;
    probe.try_claim(&tried).await?.held()?;
    let listed: Vec<_> = probe.queues().await?.into_iter().map(|queue| queue.name).collect();
    ensure!(listed.iter().eq([&locked.name, &tried.name]), "the listing has {listed:?}");
    for claim in [locked, tried] {
        let second = other.mutex(claim.name.as_str())?.try_lock().await.if_free()?;
        ensure!(second.is_none(), "{} has two holders", claim.name);
        probe.refresh(&claim).await?.held()?;
        probe.leave(&claim).await?;
    }

    let refused = probe.claim("busy", TTL);
    let held = other.mutex(refused.name.as_str())?.lock().await?;
    probe.try_claim(&refused).await?.busy()?;
    let waiter = lock_in_background(&client, held.name().as_str())?;
    setup.within("the waiter is queued", seen.queued(1)).await?;

    if let Some(store) = client.engine().jobs() {
        let job = client.job("job")?.once_for("today");
        let run = async || job.run(async |_| io::Result::Ok(())).await;
        let runs = (run().await?, run().await?);
        ensure!(
            matches!(runs, (Ran::Here { unrecorded: None, .. }, Ran::Elsewhere(_))),
            "the runs are {runs:?}"
        );
        let warning = store.warning(&Name::new("job")?).await?.unwrap_or_default();
        ensure!(!warning.contains("grant"), "a user with all rights is warned: {warning}");
    }

    if let Some(outage) = &stage.outage {
        let before = outage(false);
        outage(true);
        stage.resets.iter().for_each(Proxy::reset);
        let delayed = lock_in_background(&client, "delayed")?;
        setup.until("the relay refuses", async || Ok(outage(true) > before || delayed.is_finished())).await?;
        outage(false);
        setup.within("the outage has only delayed a lock", delayed).await???.release().await?;
    }

    let token = held.token();
    held.release().await?;
    let next = setup.within("the waiter gets the lock", waiter).await???;
    ensure!(next.token() > token, "the token {} follows {token}", next.token());
    Ok(next.release().await?)
}

fn lock_in_background(client: &Client, name: &str) -> Verdict<JoinHandle<leasehold::Result<Guard>>> {
    let mutex = client.mutex(name)?;
    Ok(tokio::spawn(async move { mutex.lock().await }))
}

/// An empty lock space with a relay in front of it.
struct Stage {
    direct: String,
    relayed: String,
    outage: Option<Outage>,
    /// Resets the open connections, for an outage that refuses only logins.
    resets: Option<Proxy>,
    /// The servers and proxies, which stop when they are dropped.
    _running: Box<dyn Any>,
}

/// Sets whether the relay is in its outage, and returns how often it has refused something so far.
type Outage = Box<dyn Fn(bool) -> usize>;

impl Stage {
    async fn start(setup: &Setup, relay: Relay) -> Verdict<Self> {
        let database = || Verdict::Ok(with_option(&Database::create(setup)?.url, "sslmode=disable"));
        match (relay, setup.servers()?.sql()) {
            (Relay::PgBouncer(setting), Some(Sql::Postgres(server))) => {
                let pooler = Pooler::with(server, setting)?;
                Ok(Self::new(database()?, server.addr(), pooler.addr(), pooler))
            }
            (Relay::Postgres(places, refusal), Some(Sql::Postgres(server))) => {
                let pooler = LimitedPooler::before(server, places, refusal).await?;
                let stage = Self::new(database()?, server.addr(), pooler.addr(), ());
                let stage = if matches!(refusal, Refusal::Request(..)) {
                    stage
                } else {
                    stage.resetting(pooler.addr())?
                };
                Ok(stage.with_outage(move |is_out| {
                    pooler.set_places(if is_out { 0 } else { places });
                    pooler.refused()
                }))
            }
            (Relay::MySql(rules, refusal), Some(Sql::MariaDb(server))) => {
                let relay = mysql::Relay::before(server.addr()).await?;
                relay.play_only(rules);
                let stage = Self::new(database()?, server.addr(), relay.addr(), ());
                let at_login = matches!(refusal, mysql::Rule::RefuseLogins(..));
                let stage = if at_login { stage.resetting(relay.addr())? } else { stage };
                Ok(stage.with_outage(move |is_out| {
                    relay.play_only(&[rules, is_out.then_some(refusal).as_slice()].concat());
                    relay.refused()
                }))
            }
            (Relay::MySqlFailover, Some(Sql::MariaDb(server))) => {
                let (proxy, addr) = (FailoverProxy::before(server.addr()), server.addr());
                Ok(Self::new(database()?, addr, proxy.addr, ()).with_outage(move |is_out| {
                    if is_out {
                        proxy.switch_to(addr);
                    }
                    is_out.into()
                }))
            }
            // The rules need a server that has not cached the scripts.
            (Relay::Redis(rules, error), _) => {
                let server = Redis::start()?;
                let relay = redis::Relay::before(server.addr()).await?;
                rules.iter().for_each(|rule| relay.play(*rule));
                Ok(Self::new(server.url(), server.addr(), relay.addr(), server).with_outage(move |is_out| {
                    relay.refuse(is_out.then_some(error));
                    relay.refused()
                }))
            }
            (Relay::EtcdGrpc, _) => {
                let server = Etcd::start()?;
                let proxy = server.grpc_proxy()?;
                Ok(Self::new(server.url(), server.addr(), proxy.addr(), (proxy, server)))
            }
            _ => Err(io::Error::other(format!("{relay:?} does not fit {}", setup.stack)).into()),
        }
    }

    fn new(direct: String, server: SocketAddr, relay: SocketAddr, running: impl Any) -> Self {
        let relayed = direct.replace(&server.to_string(), &relay.to_string());
        assert_ne!(relayed, direct);
        Self { direct, relayed, outage: None, resets: None, _running: Box::new(running) }
    }

    fn resetting(self, relay: SocketAddr) -> io::Result<Self> {
        let front = Proxy::before(relay, 0)?;
        let relayed = self.relayed.replace(&relay.to_string(), &front.addr().to_string());
        Ok(Self { relayed, resets: Some(front), ..self })
    }

    fn with_outage(self, outage: impl Fn(bool) -> usize + 'static) -> Self {
        Self { outage: Some(Box::new(outage)), ..self }
    }
}
