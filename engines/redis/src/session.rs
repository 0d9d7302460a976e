//! One connection, as long as it lasts: requests over it, and what is known of the server because of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_core::Moment;
use leasehold_core::kit::Work;
use leasehold_core::kit::batcher::Batcher;
use redis::aio::ConnectionLike;
use redis::{Cmd, RedisError, ServerErrorKind, Value};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use crate::batch::{self, Many, ScriptBatcher};
use crate::bits::Bits;
use crate::cluster::{ClusterConnection, Registration};
use crate::connect::Made;
use crate::dial::Connection;
use crate::script::{Script, Scripts};
use crate::sentinel::Master;
use crate::{error, wire};

/// How many requests wait for replicas together.
const PATIENT_MAX: usize = 100;

/// Requests that wait for replicas, over a connection of their own.
pub(crate) type BlockingBatcher = Batcher<Cmd, redis::RedisResult<(Value, u32)>>;

/// One connection, as long as it lasts.
pub(crate) struct Session {
    pub(crate) wire: Wire,
    pub(crate) runtime: Handle,
    /// For requests that wait for replicas.
    pub(crate) patient: Option<BlockingBatcher>,
    /// Where it leads, if Sentinels said so.
    pub(crate) master: Option<Master>,
    /// Until when that master counts as [confirmed](crate::confirm).
    pub(crate) confirmed_until: watch::Sender<Moment>,
    /// Whether the server was too full to subscribe the inbox.
    pub(crate) unsubscribed: bool,
    /// Whether another has taken its place: whatever it still says is not to be believed.
    replaced: watch::Sender<bool>,
    /// In a cluster: a node did not answer. The library would go on to ask it.
    hangs: AtomicBool,
    /// Slots whose counters have been raised to the clock over this connection.
    vouched: Bits,
    pub(crate) batcher: ScriptBatcher,
    /// It is of no more use; or, in a cluster, a part of it was.
    pub(crate) broken: Arc<Notify>,
    registration: Option<Registration>,
}

/// What is connected to.
#[derive(Clone)]
pub(crate) enum Wire {
    One(Connection),
    Cluster(ClusterConnection),
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}

impl Wire {
    async fn send(&mut self, cmd: &Cmd) -> redis::RedisResult<Value> {
        match self {
            Self::One(connection) => connection.send_packed_command(cmd).await,
            Self::Cluster(connection) => connection.req_packed_command(cmd).await,
        }
    }
}

impl Session {
    pub(crate) fn new(
        made: Made,
        runtime: Handle,
        broken: Arc<Notify>,
        replaced: watch::Sender<bool>,
    ) -> Self {
        let Made { wire, patient, master, unsubscribed, registration } = made;
        let (hangs, vouched) = (AtomicBool::new(false), Bits::default());
        Self {
            wire,
            runtime,
            patient,
            master,
            confirmed_until: watch::Sender::new(Moment::BOOT),
            unsubscribed,
            replaced,
            hangs,
            vouched,
            batcher: ScriptBatcher::default(),
            broken,
            registration,
        }
    }

    /// Ends it: requests under way fail, and its news are not listened to.
    pub(crate) fn replace(&self) {
        self.replaced.send_replace(true);
    }

    /// Whether a node of the cluster has not answered since this was asked last.
    pub(crate) fn take_hangs(&self) -> bool {
        self.hangs.swap(false, Ordering::Relaxed)
    }

    /// Whether the slot's counter has been raised to the clock since this connection was made. In a cluster the slot
    /// may have moved meanwhile: never.
    pub(crate) fn vouches(&self, slot: usize) -> bool {
        matches!(self.wire, Wire::One(_)) && self.vouched.has(slot)
    }

    /// A token of this slot has been minted over this connection.
    pub(crate) fn vouch(&self, slot: usize) {
        self.vouched.set(slot, true);
    }

    /// A count that rises whenever redis-rs may repeat a request with an unknown outcome, which it does only in a cluster.
    pub(crate) fn possible_resends(&self) -> u64 {
        self.registration.as_ref().map_or(0, |registration| registration.failures.load(Ordering::SeqCst))
    }

    /// Sends a command.
    pub(crate) async fn send(&self, cmd: &Cmd) -> redis::RedisResult<Value> {
        let mut wire = self.wire.clone();
        // Each request is moved with all that it might become: what few need is in boxes, here and elsewhere.
        let answer = match self.master {
            None => wire.send(cmd).await,
            Some(_) => Box::pin(self.unless_replaced(wire.send(cmd))).await,
        };
        answer
            .and_then(whole)
            .inspect(|answer| self.heed_within(answer))
            .inspect_err(|error| self.heed(error))
    }

    /// An answer, unless the Sentinels name another master first: a demoted one that was paused may think for a
    /// moment that it is one still.
    pub(crate) async fn unless_replaced<T>(
        &self,
        answer: impl Future<Output = redis::RedisResult<T>>,
    ) -> redis::RedisResult<T> {
        if self.master.is_none() {
            return answer.await;
        }
        let mut replaced = self.replaced.subscribe();
        tokio::select! {
            biased;
            Ok(_) = replaced.wait_for(|replaced| *replaced) => {
                Err((redis::ErrorKind::Io, "the server is no longer the master").into())
            }
            answer = answer => answer,
        }
    }

    /// Sees to it that the connection is made anew if it is of no more use.
    pub(crate) fn heed(&self, error: &RedisError) {
        let over = match self.wire {
            Wire::One(_) => is_over(error),
            // The library knows one seed only, so a new connection may reach nodes that it cannot.
            Wire::Cluster(_) => {
                matches!(error.kind(), redis::ErrorKind::Io | redis::ErrorKind::ClusterConnectionNotFound)
            }
        };
        if over {
            self.set_broken();
        }
    }

    /// Asks the connection's task for a new connection.
    pub(crate) fn set_broken(&self) {
        self.hangs.store(true, Ordering::Relaxed);
        self.broken.notify_one();
    }

    /// As [`heed`](Self::heed), for errors within an answer, each about one claim of several.
    fn heed_within(&self, answer: &Value) {
        let Value::Array(parts) = answer else { return };
        for part in parts {
            if let Value::ServerError(error) = part {
                self.heed(&error.clone().into());
            }
        }
    }

    /// Runs a script, and gives it to the server first if it does not know it.
    pub(crate) async fn run(&self, script: &Script, cmd: &Cmd) -> redis::RedisResult<Value> {
        match self.send(cmd).await {
            Err(error) if is_unknown_script(&error) => {
                Box::pin(self.send(&wire::with_source(cmd, script))).await
            }
            answer => answer,
        }
    }

    /// Runs what does this.
    pub(crate) async fn run_one<T: Many>(
        &self,
        scripts: &'static Scripts,
        one: &T,
    ) -> redis::RedisResult<Value> {
        let (script, cmd) = T::request(scripts, std::slice::from_ref(one));
        self.run(script, &cmd).await
    }

    /// Runs a script, and then waits for replicas; says how many have it.
    pub(crate) async fn run_patiently(&self, script: &Script, cmd: &Cmd) -> redis::RedisResult<(Value, u32)> {
        let Some(patient) = &self.patient else { return Ok((self.run(script, cmd).await?, 0)) };
        let answer = match self.unless_replaced(patient.submit(cmd.clone(), 1)).await {
            Err(error) if is_unknown_script(&error) => {
                self.unless_replaced(patient.submit(wire::with_source(cmd, script), 1)).await
            }
            answer => answer,
        };
        answer.inspect(|(answer, _)| self.heed_within(answer)).inspect_err(|error| self.heed(error))
    }
}

/// Sends requests that wait until so many replicas have them, or not longer than that. `WAIT` is for all writes of its
/// own connection, which it blocks: what comes meanwhile goes together next.
pub(crate) fn patient(
    connection: Connection,
    runtime: Handle,
    replicas: u32,
    patience: Duration,
) -> BlockingBatcher {
    let mut wait = redis::cmd("WAIT");
    wait.arg(replicas).arg(u64::try_from(patience.as_millis()).unwrap_or(u64::MAX));
    let home = runtime.clone();
    let run = move |cmds: Vec<Cmd>| -> Work<Vec<redis::RedisResult<(Value, u32)>>> {
        let (mut connection, wait, count) = (connection.clone(), wait.clone(), cmds.len());
        // Not in the task of a caller: the library's timer ends with the runtime in which it began.
        let batch = home.spawn(async move {
            let mut batch = redis::Pipeline::with_capacity(count + 1);
            cmds.into_iter().chain([wait]).for_each(|cmd| {
                batch.add_command(cmd);
            });
            match connection.send_packed_commands(&batch, 0, count + 1).await {
                Ok(mut answers) => {
                    let have = match answers.pop().map(whole) {
                        Some(Ok(Value::Int(have))) => Ok(have.try_into().unwrap_or(0)),
                        Some(Err(error)) if error::says(&error, "NOPERM") => Err(error),
                        _ => Ok(0),
                    };
                    let told = |answer: Value| Ok((whole(answer)?, have.clone()?));
                    answers.into_iter().map(told).collect()
                }
                Err(error) => vec![Err(error); count],
            }
        });
        Box::pin(async move { batch.await.unwrap_or_else(|_| vec![Err(batch::gone()); count]) })
    };
    Batcher::new(PATIENT_MAX, run, move |rest| drop(runtime.spawn(rest)))
}

/// An answer, or the error that is all of it: one within an answer is about one claim of several.
fn whole(answer: Value) -> redis::RedisResult<Value> {
    match answer {
        Value::ServerError(error) => Err(error.into()),
        answer => Ok(answer),
    }
}

fn is_unknown_script(error: &RedisError) -> bool {
    error.kind() == redis::ErrorKind::Server(ServerErrorKind::NoScript)
}

/// Whether a connection is of no more use after this error: it is lost, hangs, or leads to a server that is no
/// master any more or is loading.
fn is_over(error: &RedisError) -> bool {
    matches!(error.kind(), redis::ErrorKind::Io | redis::ErrorKind::Parse)
        || ["READONLY", "MASTERDOWN", "LOADING"].iter().any(|code| error::says(error, code))
}
