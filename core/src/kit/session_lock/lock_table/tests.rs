//! Tests of the lock table.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::claim::Meta;

/// A session without an idle timeout.
#[derive(Default)]
struct FakeSession(AtomicBool);

impl Session for FakeSession {
    fn is_over(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    fn heard(&self) -> Moment {
        Moment::BOOT
    }

    fn kept(&self) -> Duration {
        Duration::MAX
    }

    fn give_up(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

type Table = LockTable<&'static str, FakeSession>;

const KEY: &str = "key";

fn at(seconds: u64) -> Moment {
    Moment::BOOT + Duration::from_secs(seconds)
}

fn claim(id: u128, weight: u32) -> Claim {
    Claim {
        name: Name::new("m").unwrap(),
        id: ClaimId(id),
        capacity: 9,
        weight,
        ttl: Duration::from_secs(60),
        at_least: Duration::ZERO,
        raise: None,
        meta: Meta::default(),
    }
}

fn reader(id: u128) -> Claim {
    claim(id, 1)
}

fn writer(id: u128) -> Claim {
    claim(id, 9)
}

fn token(number: u64) -> Token {
    Token::new(number).unwrap()
}

fn lock(session: &Arc<FakeSession>, shared: bool) -> HeldLock<FakeSession> {
    HeldLock { link: Arc::clone(session), shared, seat: None }
}

/// Grants the key to the first claim of an empty queue.
fn taken(table: &mut Table, claim: &Claim, session: &Arc<FakeSession>) {
    let Joined::Act(Command::Take { claim: requester, after: None, .. }) = table.join(claim, KEY, at(0))
    else {
        panic!("it is the first")
    };
    let had = Taken::Had(lock(session, requester.shared), token(1));
    assert_eq!(table.taken(&KEY, claim.id, true, had, at(0)), Some(Hint::Held(token(1))));
}

#[test]
fn a_local_handoff_unlocks_the_key_before_locking_it_again() {
    let (mut table, session) = (Table::default(), Arc::default());
    taken(&mut table, &writer(1), &session);
    for (id, before) in [(2, 1), (3, 2)] {
        assert!(matches!(table.join(&writer(id), KEY, at(0)), Joined::Queued));
        assert!(matches!(table.stand(ClaimId(id), at(0)), Some(Status::Waiting(ahead)) if ahead == before));
    }
    assert!(table.next(&KEY).is_none(), "it is held");
    assert_eq!(table.leave(ClaimId(1), Manner::Release), Some((KEY, true)));
    // The key is unlocked first, so that another client's waiter can get it.
    let Some(Command::Take { claim, after: Some(_), .. }) = table.next(&KEY) else {
        panic!("it is the next one's")
    };
    assert_eq!(claim.id, ClaimId(2));
    assert!(table.next(&KEY).is_none(), "one request at a time");
    assert_eq!(table.taken(&KEY, ClaimId(2), false, Taken::Busy, at(0)), None);
    assert!(matches!(table.stand(ClaimId(2), at(0)), Some(Status::Waiting(1))), "somebody elsewhere has it");
    // No wait starts in the server until an owner waits for its claim.
    assert!(table.next(&KEY).is_none());
    table.stay(ClaimId(3)).unwrap();
    assert!(matches!(table.next(&KEY), Some(Command::Pursue { .. })));
}

#[test]
fn blocked_readers_retry_when_a_waiter_is_renewed() {
    let (mut table, session) = (Table::default(), Arc::default());
    taken(&mut table, &reader(1), &session);
    assert!(matches!(table.join(&reader(2), KEY, at(0)), Joined::Act(Command::Admit { .. })));
    // Another client's writer is waiting.
    assert_eq!(table.admitted(&KEY, &[(ClaimId(2), None)], at(0)), []);
    assert!(matches!(table.join(&reader(3), KEY, at(0)), Joined::Queued));
    assert!(table.next(&KEY).is_none());
    // Renewing a holder does not retry the admission.
    table.renew(ClaimId(1), Duration::from_secs(60), at(1)).unwrap();
    assert!(table.next(&KEY).is_none());
    table.renew(ClaimId(2), Duration::from_secs(60), at(1)).unwrap();
    let both = [ClaimId(2), ClaimId(3)];
    assert!(matches!(table.next(&KEY), Some(Command::Admit { claims, .. }) if claims[..] == both));
    // The writer left between the two requests. The second reader must not pass the first.
    let asked = [(ClaimId(2), None), (ClaimId(3), Some(token(5)))];
    assert_eq!(table.admitted(&KEY, &asked, at(1)), []);
    table.renew(ClaimId(3), Duration::from_secs(60), at(1)).unwrap();
    assert!(matches!(table.next(&KEY), Some(Command::Admit { claims, .. }) if claims[..] == both));
    let asked = [(ClaimId(2), Some(token(6))), (ClaimId(3), Some(token(7)))];
    let hints = [(ClaimId(2), Hint::Held(token(6))), (ClaimId(3), Hint::Held(token(7)))];
    assert_eq!(table.admitted(&KEY, &asked, at(1)), hints);
}

#[test]
fn a_new_reader_asks_the_server_despite_earlier_refusals() {
    let (mut table, session) = (Table::default(), Arc::default());
    taken(&mut table, &reader(1), &session);
    for (id, answer) in [(2, None), (3, None), (4, Some(token(5)))] {
        assert!(matches!(table.join(&reader(id), KEY, at(0)), Joined::Act(Command::Admit { .. })));
        table.admitted(&KEY, &[(ClaimId(id), answer)], at(0));
        assert!(table.next(&KEY).is_none());
        if answer.is_none() {
            table.leave(ClaimId(id), Manner::Release).unwrap();
        }
    }
    assert!(matches!(table.stand(ClaimId(4), at(0)), Some(Status::Held(..))));
}

#[test]
fn an_ended_session_loses_its_holders_but_not_the_waiters() {
    let (mut table, session) = (Table::default(), Arc::<FakeSession>::default());
    taken(&mut table, &writer(1), &session);
    assert!(matches!(table.join(&writer(2), KEY, at(0)), Joined::Queued));
    assert!(table.bury_lost().is_empty());
    session.give_up();
    assert_eq!(table.bury_lost(), [KEY]);
    assert!(table.stand(ClaimId(1), at(0)).is_none());
    assert!(matches!(table.stand(ClaimId(2), at(0)), Some(Status::Waiting(1))));
}

#[test]
fn an_unrenewed_holder_expires_and_its_key_is_unlocked() {
    let (mut table, session) = (Table::default(), Arc::default());
    taken(&mut table, &writer(1), &session);
    table.renew(ClaimId(1), Duration::from_secs(60), at(30)).unwrap();
    assert_eq!((table.bury_dead(at(89)).len(), table.next_due()), (0, at(90)));
    assert_eq!(table.bury_dead(at(90)), [KEY]);
    assert!(matches!(table.next(&KEY), Some(Command::LetGo { .. })));
}
