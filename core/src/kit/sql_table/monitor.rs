//! Notices a lost connection while an engine has claims, and starts the pause if a failover has lost one. See ADR 60. Not part of
//! the stable API.
//!
//! While there are claims, a task keeps the connection open, and raises an [alarm](crate::Engine::alarms) after a reconnect. The
//! client then renews its claims. If one is gone although an earlier server had promised to keep it, the pause starts.

mod claims;

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;

use self::claims::{Claims, Joining};
use crate::claim::{Claim, Leave, Refresh, WAITING_TTL_MAX};
use crate::client::TTL_DEFAULT;
use crate::clock::{Env, Moment};
use crate::engine::{Alarms, Batch, Reply, Standing, alarms_of};
use crate::error::Result;
use crate::name::Name;
use crate::sync::Unpoisoned;

/// How long a pause lasts. By the end of the default TTL, a holder that cannot reconnect has stopped.
pub const PAUSE: Duration = TTL_DEFAULT;
/// How often the connection is checked while there are claims.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// How long a waiter lets the holders go first after the server has changed. Its own claim has expired if the failover was slow,
/// so only a holder can tell that the lock was lost.
const HEAD_START: Duration = Duration::from_secs(1);
/// How long the start of the pause may delay the reply that a claim is gone.
const GONE_DELAY_MAX: Duration = Duration::from_secs(1);

/// An engine that has a [`Monitor`].
pub trait Monitored: Send + Sync + 'static {
    /// Its monitor.
    fn monitor(&self) -> &Monitor;

    /// Opens the main connection again if it has closed.
    fn keep_connected(&self) -> impl Future<Output = Result<()>> + Send;

    /// Starts the pause, unless one is running, and warns of it. `lost` names the locks that are known to be affected.
    fn start_pause(&self, lost: &[Name]) -> impl Future<Output = Result<()>> + Send;
}

/// What an engine knows about its claims and its server.
#[derive(Debug)]
pub struct Monitor {
    env: Env,
    runtime: Handle,
    state: Mutex<State>,
    alarm: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct State {
    claims: Claims,
    /// The server's identity, and when this engine has found it in place of another.
    server: Option<String>,
    changed_at: Moment,
    /// Joins wait until then.
    head_start_end: Moment,
    /// The locks whose claims were lost, until the pause has been stored.
    lost: Vec<Name>,
    /// Whether the latest renewal or check has failed, so that the server may have changed.
    has_failed: bool,
    /// Whether the next successful check raises an alarm.
    owes_alarm: bool,
    has_task: bool,
}

impl Monitor {
    /// Starts without claims.
    pub fn new(env: Env, runtime: Handle) -> Self {
        Self { env, runtime, state: Mutex::default(), alarm: watch::Sender::new(()) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    /// [`Engine::alarms`](crate::Engine::alarms)
    pub fn alarms(&self) -> Alarms {
        alarms_of(&self.alarm)
    }

    /// Records which server a new connection has reached, before any request uses it. A restart must not change the `identity`.
    /// `is_behind` says that the server lacks tokens which it has issued, and so counts as another one.
    pub fn found_server(&self, identity: &str, is_behind: bool) {
        let (mut state, now) = (self.state(), self.env.now());
        if state.server.replace(identity.to_owned()).is_some_and(|earlier| is_behind || earlier != identity) {
            state.claims.server_changed();
            state.changed_at = now;
            if now < state.claims.waits_until {
                state.head_start_end = now + HEAD_START;
            }
            self.alarm.send_replace(());
        }
    }

    /// Records that the main connection has been replaced.
    pub fn reconnected(&self) {
        let mut state = self.state();
        state.owes_alarm = !state.claims.is_empty();
    }

    /// Forgets claims, before their leaves are sent.
    pub fn leaving(&self, leaves: &[Leave]) {
        let mut state = self.state();
        leaves.iter().for_each(|leave| state.claims.forget(leave.claim.id));
    }
}

/// If the server may have changed, returns what a join or a try must await before it is sent, so that it does not precede the
/// pause.
pub fn before_join<E: Monitored>(engine: &Arc<E>) -> Option<impl Future<Output = ()> + Send + use<E>> {
    let (state, now) = (engine.monitor().state(), engine.monitor().env.now());
    let has_waited = now < state.claims.waits_until;
    let must_wait = state.has_failed && has_waited || now < state.head_start_end || !state.lost.is_empty();
    let engine = must_wait.then(|| Arc::clone(engine))?;
    Some(async move {
        // After an error, the join meets the same cause, and reports it.
        if check(&*engine).await.is_ok() {
            let (clock, end) = (&engine.monitor().env.clock, engine.monitor().state().head_start_end);
            if clock.now() < end {
                clock.sleep_until(end).await;
            }
        }
    })
}

/// The reply to the joins or tries of `claims`, whose results it records.
pub fn join<E: Monitored>(
    engine: &Arc<E>,
    claims: &[Claim],
    results: impl Future<Output = Batch<Result<Standing>>> + Send + 'static,
) -> Reply<Standing> {
    let (engine, sent) = (Arc::clone(engine), engine.monitor().env.now());
    let claims: Batch<Joining> = claims.iter().map(Joining::from).collect();
    Reply::later(async move {
        let results = results.await;
        let mut state = engine.monitor().state();
        for (claim, result) in claims.iter().zip(&results) {
            result.iter().for_each(|standing| state.claims.joined(claim, standing, sent));
        }
        start_task(&engine, state);
        results
    })
}

/// The reply to `renewals`, which `send` sends. It starts the pause if they reveal that a failover has lost a claim.
pub fn refresh<E: Monitored>(
    engine: &Arc<E>,
    renewals: &[Refresh],
    send: impl FnOnce() -> Reply<Standing>,
) -> Reply<Standing> {
    let (engine, sent) = (Arc::clone(engine), engine.monitor().env.now());
    let mut state = engine.monitor().state();
    renewals.iter().for_each(|renewal| state.claims.renewing(renewal));
    drop(state);
    let (renewals, results) = (Batch::<Refresh>::from(renewals), send());
    Reply::later(async move {
        let (results, Monitor { env, runtime, .. }) = (results.await, engine.monitor());
        if record_renewals(&engine, &renewals, &results, sent) {
            // The holder's process may exit as soon as it has the reply, but it must also learn of its loss soon.
            let engine = Arc::clone(&engine);
            let pause = runtime.spawn(async move { drop(store_pause(&*engine).await) });
            env.clock.in_time(env.now() + GONE_DELAY_MAX, pause).await;
        }
        results
    })
}

/// Returns whether a failover has lost one of the claims.
fn record_renewals<E: Monitored>(
    engine: &Arc<E>,
    renewals: &[Refresh],
    results: &[Result<Standing>],
    sent: Moment,
) -> bool {
    let (mut state, now) = (engine.monitor().state(), engine.monitor().env.now());
    let lost_before = state.lost.len();
    for (Refresh { claim, ttl, .. }, result) in renewals.iter().zip(results) {
        let Ok(standing) = result else { continue };
        if *standing == Standing::Gone && state.claims.was_promised_earlier(claim.id, now) {
            state.lost.push(claim.name.clone());
        }
        state.claims.answered(claim.id, standing, sent, *ttl);
    }
    state.has_failed = results.iter().all(Result::is_err);
    let has_lost = state.lost.len() > lost_before;
    start_task(engine, state);
    has_lost
}

/// Starts the pause if claims were lost. After an error, the next check tries again.
async fn store_pause(engine: &impl Monitored) -> Result<()> {
    let monitor = engine.monitor();
    let mut lost = monitor.state().lost.clone();
    if lost.is_empty() {
        return Ok(());
    }
    lost.sort_unstable();
    lost.dedup();
    let result = engine.start_pause(&lost).await;
    let mut state = monitor.state();
    if result.is_ok() || monitor.env.now() >= state.changed_at + PAUSE {
        state.lost.retain(|name| lost.binary_search(name).is_err());
    }
    result
}

async fn check(engine: &impl Monitored) -> Result<()> {
    let connected = engine.keep_connected().await;
    engine.monitor().state().has_failed = connected.is_err();
    connected?;
    store_pause(engine).await
}

fn start_task<E: Monitored>(engine: &Arc<E>, mut state: MutexGuard<'_, State>) {
    if !std::mem::replace(&mut state.has_task, true) {
        drop(state);
        let Monitor { env, runtime, .. } = engine.monitor();
        runtime.spawn(run(Arc::downgrade(engine), env.clone()));
    }
}

/// Checks the connection until the engine has no claims, or is dropped.
async fn run<E: Monitored>(engine: Weak<E>, env: Env) {
    let mut delay = CHECK_EVERY;
    loop {
        env.clock.sleep_until(env.now() + delay).await;
        let Some(engine) = engine.upgrade() else { return };
        {
            let mut state = engine.monitor().state();
            state.claims.forget_expired(env.now());
            if state.claims.is_empty() && state.lost.is_empty() {
                (state.has_task, state.owes_alarm) = (false, false);
                return;
            }
        }
        let checked = check(&*engine).await;
        if checked.is_ok() && std::mem::take(&mut engine.monitor().state().owes_alarm) {
            engine.monitor().alarm.send_replace(());
        }
        // Frequent attempts with a wrong password could lock the account.
        delay = if checked.is_err_and(|why| !why.is_transient()) { 2 * WAITING_TTL_MAX } else { CHECK_EVERY };
    }
}
