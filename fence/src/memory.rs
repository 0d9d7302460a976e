//! A fence for data in this process's memory.
//! The `tower` module also uses it to fence HTTP and gRPC services.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Mode, Name};
use tokio::sync::{Notify, OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use crate::{Marks, Sequencer, Stale};

/// A fence in memory. Cheap to clone; clones share the marks.
///
/// A holder stays inside the fence until its [`Entered`] is dropped, and conflicting holders wait, so no access can come
/// between the check and the work. A waiter's token is checked when its turn comes.
///
/// # Cost
/// A map lookup and a few allocations, and about 200 bytes for each lock name until the process ends.
///
/// # What the fence cannot detect
/// Other processes, and tokens from before a restart: a holder that was paused across the restart is admitted until a
/// later one arrives. Data that outlives the process must be fenced where it is stored.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    gates: Arc<Mutex<HashMap<Name, Arc<Gate>>>>,
}

/// The fence of one lock.
#[derive(Debug, Default)]
struct Gate {
    marks: Mutex<Marks>,
    turn: Arc<RwLock<()>>,
    /// Like `marks`, but includes the tokens that are still waiting to enter.
    arrived: Mutex<Marks>,
    arrival: Notify,
}

/// Keeps conflicting holders out of the fence until it is dropped.
#[derive(Debug)]
#[must_use = "conflicting holders can enter as soon as this is dropped"]
pub struct Entered {
    sequencer: Sequencer,
    _turns: Vec<Turn>,
}

#[derive(Debug)]
enum Turn {
    Exclusive { _turn: OwnedRwLockWriteGuard<()> },
    Shared { _turn: OwnedRwLockReadGuard<()> },
}

impl Memory {
    /// Creates a fence without marks.
    pub fn new() -> Self {
        Self::default()
    }

    /// Waits until no conflicting holder is inside, then raises the mark. Read and write while you keep the returned
    /// value.
    ///
    /// # Errors
    /// [`Stale`] if a later holder has entered.
    ///
    /// # Cancel safety
    /// If the future is dropped, the mark is not raised.
    pub async fn enter(&self, who: impl Into<Sequencer>) -> Result<Entered, Stale> {
        let sequencer = who.into();
        let gates: Vec<_> = sequencer.path().map(|hold| self.gate(hold.name())).collect();
        gates.iter().zip(sequencer.path()).for_each(|(gate, hold)| gate.announce(hold));
        let mut turns = Vec::with_capacity(gates.len());
        for (gate, hold) in gates.iter().zip(sequencer.path()) {
            turns.push(gate.turn(hold.mode()).await);
        }
        let marks: Vec<_> = gates.iter().map(|gate| *gate.marks.lock().unpoisoned()).collect();
        sequencer.admit(&marks)?;
        // Since the check above, only another reader can have changed these marks, and only where this caller is a reader too. A
        // reader's mark never makes another reader stale, so `admit` does not fail here.
        for (gate, hold) in gates.iter().zip(sequencer.path()) {
            gate.marks.lock().unpoisoned().admit(hold.mode(), hold.token())?;
        }
        Ok(Entered { sequencer, _turns: turns })
    }

    /// The marks of a lock.
    pub fn marks(&self, name: &Name) -> Marks {
        self.gates
            .lock()
            .unpoisoned()
            .get(name)
            .map(|gate| *gate.marks.lock().unpoisoned())
            .unwrap_or_default()
    }

    /// Resolves once a later holder that conflicts with `who` has entered or is waiting to enter. This does not report a refusal
    /// to the observer; the caller does that with `Sequencer::refused`.
    #[cfg(feature = "tower")]
    pub(crate) async fn overtaken(&self, who: &Sequencer) -> Stale {
        use std::task::Poll;
        let gates: Vec<_> = who.path().map(|hold| self.gate(hold.name())).collect();
        let mut checks = Vec::with_capacity(gates.len());
        for (gate, hold) in gates.iter().zip(who.path()) {
            checks.push(Box::pin(gate.overtaken(hold)));
        }
        std::future::poll_fn(|cx| {
            checks
                .iter_mut()
                .map(|check| check.as_mut().poll(cx))
                .find(Poll::is_ready)
                .unwrap_or(Poll::Pending)
        })
        .await
    }

    fn gate(&self, name: &Name) -> Arc<Gate> {
        let mut gates = self.gates.lock().unpoisoned();
        if let Some(gate) = gates.get(name) {
            return Arc::clone(gate);
        }
        Arc::clone(gates.entry(name.clone()).or_default())
    }
}

impl Gate {
    async fn turn(&self, mode: Mode) -> Turn {
        let turn = Arc::clone(&self.turn);
        match mode {
            Mode::Exclusive => Turn::Exclusive { _turn: turn.write_owned().await },
            Mode::Shared => Turn::Shared { _turn: turn.read_owned().await },
        }
    }

    #[cfg(feature = "tower")]
    async fn overtaken(&self, hold: &Sequencer) -> Stale {
        loop {
            let arrival = self.arrival.notified();
            let mut arrived = *self.arrived.lock().unpoisoned();
            if let Err(stale) = arrived.admit(hold.mode(), hold.token()) {
                return stale;
            }
            arrival.await;
        }
    }

    fn announce(&self, who: &Sequencer) {
        let admitted = self.arrived.lock().unpoisoned().admit(who.mode(), who.token()).is_ok();
        if admitted {
            self.arrival.notify_waiters();
        }
    }
}

impl Entered {
    /// The holder that entered.
    pub fn sequencer(&self) -> &Sequencer {
        &self.sequencer
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use leasehold_core::Token;

    use super::*;

    fn who(token: u64, mode: Mode) -> Sequencer {
        Sequencer::new(Name::new("x").unwrap(), Token::new(token).unwrap(), mode)
    }

    #[tokio::test]
    async fn who_waited_for_its_turn_is_checked_when_it_gets_it() {
        let fence = Memory::new();
        let inside = fence.enter(who(1, Mode::Exclusive)).await.unwrap();
        let mut late = Box::pin(fence.enter(who(2, Mode::Exclusive)));
        let mut next = Box::pin(fence.enter(who(3, Mode::Exclusive)));
        assert!(matches!(futures_util::poll!(&mut next), Poll::Pending));
        assert!(matches!(futures_util::poll!(&mut late), Poll::Pending));
        drop(inside);
        drop(next.await.unwrap());
        assert_eq!(late.await.unwrap_err().seen, 3);
        assert_eq!(fence.marks(&Name::new("x").unwrap()), Marks::new(3, 0));
    }

    #[tokio::test]
    async fn readers_are_inside_together_and_keep_a_writer_waiting() {
        let fence = Memory::new();
        let one = fence.enter(who(2, Mode::Shared)).await.unwrap();
        let other = fence.enter(who(1, Mode::Shared)).await.unwrap();
        let mut writer = Box::pin(fence.enter(who(3, Mode::Exclusive)));
        assert!(matches!(futures_util::poll!(&mut writer), Poll::Pending));
        drop((one, other));
        drop(writer.await.unwrap());
        assert_eq!(fence.enter(who(2, Mode::Shared)).await.unwrap_err().seen, 3);
    }
}
