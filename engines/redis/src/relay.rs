//! A lock that goes from hand to hand within this client: whoever lets go of it, and whoever wants it again, tell the server
//! in one script.
//!
//! The server need not hear of each hand-over at once, for the next one holds already. What happens at a lock while it
//! goes round is sent at the end of that turn of the runtime.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::{join, join_all};
use redis::Value;

use crate::engine::Inner;
use crate::failure;
use crate::session::Session;
use crate::together::{Answer, Due, Step, Steps, tell};
use crate::wire;

/// The most that goes together: a fraction of a millisecond of the server's time.
const STEPS_MAX: usize = 128;

/// What has happened at one lock since the server was told last.
struct Relay {
    session: Arc<Session>,
    key: String,
    steps: Steps,
}

/// Locks that go from hand to hand right now, in the order in which that began.
#[derive(Default)]
pub(crate) struct Relays(Mutex<Vec<Relay>>);

impl std::fmt::Debug for Relays {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relays").finish_non_exhaustive()
    }
}

impl Relays {
    fn lock(&self) -> MutexGuard<'_, Vec<Relay>> {
        // Nothing in here panics half-way.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Relay {
    /// Whether each who goes was followed by the one that goes next.
    fn is_chain(&self) -> bool {
        self.steps.leaves.windows(2).all(|pair| pair[0].next == Some(pair[1].id))
    }
}

impl Inner {
    /// Adds to what the server is told of a lock that goes from hand to hand, for its answer; `None` for a lock that does
    /// not, unless this `begins` it.
    pub(crate) fn relay(
        self: &Arc<Self>,
        session: &Arc<Session>,
        key: &str,
        begins: bool,
        step: impl FnOnce() -> Step,
    ) -> Option<Answer> {
        let mut relays = self.relays.lock();
        let full = |relay: &Relay| relay.steps.len() >= STEPS_MAX;
        let there = relays.iter().position(|relay| relay.key == key && !full(relay));
        if there.is_none() {
            if !begins {
                return None;
            }
            let (session, key) = (Arc::clone(session), key.to_owned());
            relays.push(Relay { session, key, steps: Steps::default() });
        }
        let at = there.unwrap_or(relays.len() - 1);
        let answer = relays[at].steps.add(step());
        drop(relays);
        if there.is_none() {
            self.tell_soon();
        }
        Some(answer)
    }

    /// Tells of the first of them at the end of this turn of the runtime.
    fn tell_soon(self: &Arc<Self>) {
        let (inner, line) = (Arc::clone(self), Arc::clone(self));
        let due = Due::new(move || line.relays.lock().remove(0));
        self.link.shared.runtime.spawn(async move {
            tokio::task::yield_now().await;
            inner.tell_of(due.take()).await;
        });
    }

    async fn tell_of(&self, relay: Relay) {
        let (session, script) = (&relay.session, &self.scripts.relay);
        let together = relay.steps.len() > 1 && relay.is_chain();
        let answer = if together {
            match session.run(script, &wire::relay(script, &relay.steps.leaves, &relay.steps.joins)).await {
                // Who joins needs memory, who leaves does not.
                Err(error) if failure::says(&error, "OOM") => Ok(Value::Nil),
                answer => answer,
            }
        } else {
            Ok(Value::Nil)
        };
        let [left, joined] = relay.steps.askers;
        match answer {
            // Not the usual case: each for itself.
            Ok(Value::Nil) => {
                let leaves =
                    join_all(relay.steps.leaves.iter().map(|leave| session.run_one(self.scripts, leave)));
                let joins = join_all(relay.steps.joins.iter().map(|join| {
                    let script = &self.scripts.join;
                    let cmd = join.cmd(script, true);
                    async move { session.run(script, &cmd).await }
                }));
                let (leaves, joins) = join(leaves, joins).await;
                let all = left.into_iter().zip(leaves).chain(joined.into_iter().zip(joins));
                for (asker, answer) in all {
                    // Whoever went away has no use for it.
                    let _ = asker.send(answer);
                }
            }
            answer => {
                // Before the first of them goes, it is known who comes after whom.
                if let Ok(Value::Array(answers)) = &answer {
                    for (join, answer) in relay.steps.joins.iter().zip(answers.iter().skip(left.len())) {
                        if let Ok(told) = wire::standing("lock", answer, Duration::ZERO) {
                            self.link.shared.waits(join.id, told.behind);
                        }
                    }
                }
                tell(left.into_iter().chain(joined).collect(), answer);
            }
        }
    }
}
