//! The tasks of a client: they take locks until they are cancelled.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{Client, ErrorKind, Guard, IfFree, Result};

use super::fleet::Fleet;
use crate::check::{Rule, Violation};
use crate::dice::Dice;
use crate::executor::NodeId;
use crate::trace::{CallId, Event, Outcome, Speaker};
use crate::world::want::{Finish, Holding, Kind, Verb, Want};

/// Longer than a client relies on the records that it has read.
const IDLE: Duration = Duration::from_secs(6);

pub(super) async fn run(fleet: Arc<Fleet>, client: Client, node: NodeId, mut dice: Dice) {
    let unit = fleet.plan.unit;
    loop {
        if dice.per_mille(20) {
            fleet.executor.sleep(IDLE).await;
        }
        let want = draw(&fleet, &mut dice);
        let call = {
            let mut state = fleet.state();
            state.calls += 1;
            state.calls
        };
        fleet.trace(&Event::Calls(node, call, want.clone()));
        match acquire(&client, &fleet.locks[want.resource], &want).await {
            Ok(Some(guard)) => hold(&fleet, node, call, &want, guard).await,
            Ok(None) => fleet.trace(&Event::Returns(node, call, Outcome::Busy)),
            Err(error) => {
                fleet.trace(&Event::Says(Speaker::Client(node), format!("call {call} fails: {error}")));
                match error.kind() {
                    // A killed client counts as running until its claims expire, and may disagree with this one.
                    ErrorKind::Unavailable | ErrorKind::Refused => fleet.executor.sleep(unit).await,
                    _ => {
                        let now = fleet.executor.now();
                        return fleet.verdict.violated(Violation::at(now, Rule::NoSurprise, error.report()));
                    }
                }
            }
        }
        fleet.executor.sleep(dice.span(unit / 100, unit / 2)).await;
    }
}

fn draw(fleet: &Fleet, dice: &mut Dice) -> Want {
    let unit = fleet.plan.unit;
    let resource = dice.below(fleet.locks.len() as u64) as usize;
    let kind = [Kind::Mutex, Kind::RwLock][resource % 2];
    let timeout = Verb::Timeout(dice.span(unit / 10, unit * 2));
    Want {
        resource,
        with: Vec::new(),
        kind,
        weight: if dice.per_mille(500) { 1 } else { kind.capacity() },
        verb: *dice.pick(&[Verb::Lock, Verb::Lock, Verb::Try, timeout]),
        ttl: unit,
        at_least: Duration::ZERO,
        at_most: None,
        holding: Holding::For(dice.span(unit / 200, unit * 2)),
        finish: *dice.pick(&[Finish::Drop, Finish::Release]),
    }
}

async fn acquire(client: &Client, name: &str, want: &Want) -> Result<Option<Guard>> {
    let (mutex, rwlock) = (client.mutex(name)?.ttl(want.ttl), client.rwlock(name)?.ttl(want.ttl));
    match (want.kind, want.weight, want.verb) {
        (Kind::Mutex, _, Verb::Try) => mutex.try_lock().await.if_free(),
        (Kind::Mutex, _, Verb::Timeout(span)) => mutex.lock_within(span).await.if_free(),
        (Kind::Mutex, ..) => mutex.lock().await.map(Some),
        (_, 1, Verb::Try) => rwlock.try_read().await.if_free(),
        (_, 1, Verb::Timeout(span)) => rwlock.read_within(span).await.if_free(),
        (_, 1, _) => rwlock.read().await.map(Some),
        (.., Verb::Try) => rwlock.try_write().await.if_free(),
        (.., Verb::Timeout(span)) => rwlock.write_within(span).await.if_free(),
        _ => rwlock.write().await.map(Some),
    }
}

async fn hold(fleet: &Fleet, node: NodeId, call: CallId, want: &Want, guard: Guard) {
    fleet.trace(&Event::Returns(node, call, Outcome::Holds(guard.token(), guard.id())));
    fleet.state().served.insert((node, want.resource));
    let watched = fleet.watch.begins(node, call, want, &guard);
    if let Holding::For(span) = want.holding {
        fleet.executor.sleep(span).await;
    }
    drop(watched);
    fleet.trace(&Event::LetsGo(node, call, "its work is done"));
    if want.finish == Finish::Release {
        // Under faults the lease may have ended, or the release be unconfirmed. But no fault removes a valid claim.
        let was_valid = guard.is_valid();
        if guard.release().await.is_err_and(|error| error.kind() == ErrorKind::Lost) && was_valid {
            let what = format!("call {call} is told that its valid guard was lost");
            fleet.verdict.violated(Violation::new(Rule::NoSurprise, what));
        }
    }
}
