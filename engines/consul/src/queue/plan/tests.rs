use base64::Engine as _;
use leasehold_core::Claim;
use leasehold_core::claim::CAPACITY_MAX;

use super::*;
use crate::config::Config;
use crate::queue::claims::tests::claim;
use crate::wire::Entry;

/// The stored keys of the lock `m`.
struct Stored {
    keys: Keys,
    name: Name,
    entries: Vec<Entry>,
}

impl Stored {
    fn new() -> Self {
        Self { keys: Keys::of(&Config::new(Vec::new())), name: claim(0).name, entries: Vec::new() }
    }

    /// A queue of the claims 1, 2, ... of the session `a`, with these weights. The first claim owns the lock key, and
    /// the first `holders` claims hold the lock.
    fn queue(capacity: u32, holders: u32, weights: &[u32]) -> Self {
        let mut stored = Self::new();
        for (nth, weight) in (1..).zip(weights) {
            let record = Record::of(&Claim { capacity, weight: *weight, ..claim(nth.into()) }, 0);
            let key = if nth == 1 { stored.keys.lock(&stored.name) } else { stored.queue_key("a", nth) };
            stored.put(key, "a", &Record { held: nth > 1 && nth <= holders, ..record }, nth.into());
        }
        stored
    }

    fn queue_key(&self, session: &str, slot: u32) -> String {
        self.keys.queue_key(&self.name, session, slot)
    }

    fn put(&mut self, key: String, session: &str, record: &Record, index: u64) {
        let value = Some(encode(record));
        let flags = if key == self.keys.lock(&self.name) { LOCK_FLAGS } else { 0 };
        let (session, create_index, modify_index) = (Some(session.to_owned()), index, index);
        self.entries.push(Entry { key, value, flags, session, create_index, modify_index, lock_index: 1 });
    }

    fn view(&self) -> View {
        View::parse(&self.keys, &self.name, &self.entries, None).unwrap()
    }

    fn plan(&self, plan: impl FnOnce(Planner<'_>) -> Plan) -> Plan {
        plan(Planner { keys: &self.keys, name: &self.name, view: &self.view() })
    }
}

fn encode(record: &Record) -> String {
    base64::engine::general_purpose::STANDARD.encode(record.write())
}

fn leaving(id: u128) -> Leaving<'static> {
    Leaving { session: "a", claim: ClaimId(id) }
}

#[test]
fn a_delayed_duplicate_join_does_not_demote_the_holder() {
    let (mut stored, one, two) = (Stored::new(), claim(1), claim(2));
    stored.put(stored.keys.lock(&one.name), "a", &Record { joined: Some(5), ..Record::of(&one, 0) }, 9);
    stored.put(stored.queue_key("b", 0), "b", &Record::of(&two, 0), 7);
    stored.put(stored.queue_key("a", 0), "a", &Record::of(&one, 0), 20);
    let order: Vec<_> = stored.view().positions().iter().map(|position| position.record.claim.0).collect();
    assert_eq!(order, [1, 2]);
    assert!(stored.plan(|planner| planner.admit(&Chosen::All)).ops.is_empty(), "the holder stays");
    let release = stored.plan(|planner| planner.remove(leaving(1)));
    assert!(release.ops.iter().any(|op| op.key() == stored.queue_key("a", 0)), "both keys are removed");
    assert_eq!(release.admitted, [key("b", two.id)]);
}

#[test]
fn removals_that_overlap_admit_different_waiters() {
    let mut stored = Stored::queue(3, 3, &[1; 6]);
    let before = stored.view();
    for (id, unblocked) in [(2, 4), (3, 5)] {
        let key = stored.queue_key("a", id);
        stored.entries.retain(|entry| entry.key != key);
        let removed = before.positions()[id as usize - 1];
        assert_eq!(stored.view().unblocked_by(&[removed]), [ClaimId(unblocked)].into());
    }
}

#[test]
fn only_the_first_admission_beside_the_owner_rewrites_the_lock_key() {
    let rewrites = |stored: &Stored| {
        let plan = stored.plan(|planner| planner.admit(&Chosen::Only([ClaimId(3)].into())));
        plan.ops.iter().any(|op| op.key() == stored.keys.lock(&stored.name) && !op.is_read())
    };
    let mut stored = Stored::queue(9, 1, &[1; 3]);
    assert!(rewrites(&stored));
    assert!(!rewrites(&Stored::queue(9, 2, &[1; 3])), "another claim holds");
    stored.entries[0].modify_index = 4;
    stored.entries[0].value =
        Some(encode(&Record { joined: Some(1), ..stored.view().owner().unwrap().record.clone() }));
    assert!(!rewrites(&stored), "the key has changed since they joined");
}

#[test]
fn the_lock_key_moves_to_the_newest_holder() {
    for (weights, newest) in [(&[1; 3][..], 3), (&[1; 6], 4), (&[1, 1, 1, 2], 3)] {
        let plan = Stored::queue(3, 3, weights).plan(|planner| planner.remove(leaving(1)));
        assert_eq!(plan.new_owner, Some(key("a", ClaimId(newest))), "{weights:?}");
    }
}

#[test]
fn a_release_admits_as_many_readers_as_fit_into_a_transaction() {
    let weights = [&[CAPACITY_MAX][..], &[1; 100]].concat();
    let plan = Stored::queue(CAPACITY_MAX, 1, &weights).plan(|planner| planner.remove(leaving(1)));
    assert!(plan.is_partial);
    assert_eq!(plan.admitted.len(), ADMISSIONS_MAX);
    assert_eq!(plan.notifications, Notifications::from([("a".into(), plan.admitted)]));
}
