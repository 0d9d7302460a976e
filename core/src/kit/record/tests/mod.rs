mod takeover;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

use super::memory::{MemoryStore, Network, Table};
use super::{Options, Read, Record, RecordEngine, ServerClock, Store, info};
use crate::claim::WAITING_TTL_MAX;
use crate::clock::manual::ManualClock;
use crate::engine::Refusal;
use crate::{Claim, ClaimId, Engine, Env, Leave, Manner, Meta, Moment, Name, Query, Refresh, Standing};

const TTL: Duration = Duration::from_secs(10);

/// Loses the first reply to every request, and repeats the request.
#[derive(Debug)]
struct Repeating;

impl Network for Repeating {
    async fn send<T: Send + 'static>(&self, request: impl Fn() -> T + Send + Sync + 'static) -> Option<T> {
        drop(request());
        Some(request())
    }
}

/// Clients on one table and one clock. Their requests complete at once.
#[derive(Default)]
struct Fixture {
    table: Table,
    clock: Arc<ManualClock>,
    write_spacing: Duration,
    strict_timeout: bool,
}

struct Client(RecordEngine<MemoryStore<Repeating>>);

impl Fixture {
    fn parts(&self) -> (MemoryStore<Repeating>, Options, Env) {
        let table = self.table.clone();
        let store = MemoryStore {
            table,
            network: Repeating,
            attempts_max: 1,
            can_enter: true,
            returns_current: true,
        };
        let env = Env { clock: self.clock.clone(), ..Env::system() };
        let options = Options {
            write_spacing: self.write_spacing,
            strict_timeout: self.strict_timeout,
            ..Options::new(TTL, TTL)
        };
        (store, options, env)
    }

    fn client(&self) -> Client {
        let (store, options, env) = self.parts();
        let spawn = |work: crate::kit::Work<()>| work.now_or_never().unwrap();
        Client(RecordEngine::with_spawner(store, info("record"), options, env, spawn))
    }

    fn advance(&self, span: Duration) {
        self.clock.advance(span);
    }
}

impl Client {
    /// The claim's token, if it is held.
    fn join(&self, claim: &Claim) -> Option<u64> {
        match self.0.join(std::slice::from_ref(claim)).now_or_never().unwrap().remove(0).unwrap() {
            Standing::Held { token, .. } => Some(token.get()),
            Standing::Queued { .. } => None,
            other => panic!("{other:?}"),
        }
    }

    fn try_claim(&self, claim: &Claim) -> Standing {
        self.0.try_claim(std::slice::from_ref(claim)).now_or_never().unwrap().remove(0).unwrap()
    }

    fn release(&self, claim: &Claim) {
        let leave = Leave { claim: claim.key(), manner: Manner::Release };
        self.0.leave(&[leave]).now_or_never().unwrap().remove(0).unwrap();
    }

    fn refresh(&self, claim: &Claim) -> Standing {
        let refresh = Refresh { claim: claim.key(), ttl: claim.ttl, raise: None };
        self.0.refresh(&[refresh]).now_or_never().unwrap().remove(0).unwrap()
    }

    fn record(&self) -> Record {
        self.0.store().read(Read::look(&claim(0).name)).now_or_never().unwrap().unwrap().record
    }

    fn observe(&self) {
        self.0.inspect(Query::exactly(&claim(0).name), None).now_or_never().unwrap().unwrap();
    }
}

fn claim(id: u128) -> Claim {
    Claim {
        name: Name::new("m").unwrap(),
        id: ClaimId(id),
        capacity: 1,
        weight: 1,
        ttl: TTL,
        at_least: Duration::ZERO,
        raise: None,
        meta: Meta { owner: "test".into(), payload: None },
    }
}

#[test]
fn a_write_whose_reply_is_lost_is_applied_once() {
    let client = Fixture::default().client();
    assert_eq!([1, 2].map(|id| client.join(&claim(id))), [Some(1), None]);
    client.release(&claim(1));
    assert_eq!(client.join(&claim(2)), Some(2));
}

#[test]
fn a_claim_expires_one_ttl_after_it_was_first_seen() {
    let fixture = Fixture::default();
    let (owner, other) = (fixture.client(), fixture.client());
    owner.join(&claim(1));
    fixture.advance(TTL * 5);
    let waiter = Claim { ttl: TTL * 5, ..claim(2) };
    assert_eq!(other.join(&waiter), None);
    fixture.advance(TTL - Duration::from_nanos(1));
    assert_eq!(other.join(&waiter), None);
    fixture.advance(Duration::from_nanos(1));
    assert_eq!(other.join(&waiter), Some(2));
}

#[test]
fn refused_tries_write_nothing_and_see_the_holder_expire() {
    let fixture = Fixture::default();
    let (owner, other) = (fixture.client(), fixture.client());
    owner.join(&claim(1));
    let before = owner.record();
    for id in 2..4 {
        assert_eq!(other.try_claim(&claim(id)), Standing::Refused(Refusal::Busy));
        assert_eq!(owner.record(), before);
        fixture.advance(TTL / 2);
    }
    assert!(matches!(other.try_claim(&claim(4)), Standing::Held { .. }));
}

#[test]
fn a_try_is_busy_even_if_the_record_is_also_full() {
    let client = Fixture::default().client();
    let meta = Meta { owner: "x".repeat(300 * 1024).into(), payload: None };
    let large = |id, weight| Claim { capacity: 2, weight, meta: meta.clone(), ..claim(id) };
    client.join(&large(1, 1));
    assert_eq!(client.try_claim(&large(2, 2)), Standing::Refused(Refusal::Busy));
    assert_eq!(client.try_claim(&large(3, 1)), Standing::Refused(Refusal::QueueFull { max: 1 }));
}

/// A client repeats a join with the same id if the reply is lost, and the claim may have expired in between.
#[test]
fn rejoining_restarts_a_claims_expiry_timer() {
    let fixture = Fixture::default();
    let [owner, idle, remover] = [(); 3].map(|()| fixture.client());
    owner.join(&claim(1));
    idle.observe();
    remover.observe();
    fixture.advance(TTL);
    assert_eq!(remover.join(&claim(2)), Some(2));
    remover.release(&claim(2));
    assert_eq!(owner.join(&claim(1)), Some(3));
    assert_eq!(idle.join(&claim(3)), None, "two claims hold the mutex");
}

#[test]
fn a_rejoined_claim_gets_its_whole_minimum_hold() {
    let fixture = Fixture::default();
    let (owner, kept) = (fixture.client(), Claim { at_least: TTL, ..claim(1) });
    owner.join(&kept);
    fixture.advance(TTL);
    assert_eq!(owner.join(&kept), Some(2));
    owner.release(&kept);
    assert_eq!(fixture.client().join(&claim(2)), None);
}

/// Creates a holder and 30 waiters, and refreshes each every second for a minute. Returns them, and the number of the
/// waiters' writes.
fn long_queue(fixture: &Fixture) -> (Vec<(Client, Claim)>, u64) {
    let queue: Vec<_> = (1..=31).map(|id| (fixture.client(), claim(id))).collect();
    for (client, claim) in &queue {
        client.join(claim);
    }
    let mut writes = 0;
    for _ in 0..60 {
        fixture.advance(Duration::from_secs(1));
        for (client, claim) in &queue {
            let before = client.record().revision;
            assert_ne!(client.refresh(claim), Standing::Gone);
            writes += u64::from(claim.id != ClaimId(1) && client.record().revision != before);
        }
    }
    (queue, writes)
}

#[test]
fn write_spacing_limits_the_writes_of_waiters() {
    assert_eq!(long_queue(&Fixture::default()).1, 30 * 60);
    let writes = long_queue(&Fixture { write_spacing: Duration::from_millis(500), ..Fixture::default() }).1;
    assert!(writes <= 150, "{writes} writes in a minute");
}

#[tokio::test]
async fn a_waiter_pauses_for_a_due_renewal_up_to_a_limit() {
    // The age of the holder's last renewal, whether it renews, and the longest pause. The times are in seconds.
    for (age, renews, pause) in [(4, true, 1), (4, false, 4), (9, false, 0)] {
        let fixture = Fixture { write_spacing: Duration::from_millis(500), ..Fixture::default() };
        fixture.advance(Duration::from_secs(1_800_000_000));
        let holder = fixture.client();
        for id in 1..=5 {
            holder.join(&claim(id));
        }
        fixture.advance(Duration::from_secs(age));
        let (store, options, env) = fixture.parts();
        let joining = RecordEngine::new(store, info("record"), options, env).join(&[claim(6)]);
        assert_eq!(holder.record().claims.len(), if pause == 0 { 6 } else { 5 });
        if renews {
            holder.refresh(&claim(1));
        }
        fixture.advance(Duration::from_secs(pause));
        let system = Env::system();
        let answers =
            system.clock.in_time(system.now() + TTL, joining).await.expect("the waiter still yields");
        assert!(matches!(answers[0], Ok(Standing::Queued { .. })));
    }
}

#[test]
fn a_refresh_without_a_write_keeps_the_promised_ttl() {
    for skipped in 0..16 {
        let fixture = Fixture { write_spacing: Duration::from_millis(500), ..Fixture::default() };
        let (queue, _) = long_queue(&fixture);
        // Returns how many claims are left.
        let run = |steps, span, alive: &[(Client, Claim)]| {
            for _ in 0..steps {
                fixture.advance(span);
                assert!(alive.iter().all(|(client, claim)| client.refresh(claim) != Standing::Gone));
            }
            queue[0].0.record().claims.len()
        };
        run(skipped, Duration::from_secs(1), &queue);
        // The last waiter crashes.
        assert_eq!(run(4, WAITING_TTL_MAX / 4 - Duration::from_nanos(1), &queue[..30]), 31);
        assert_eq!(run(16, Duration::from_secs(1), &queue[..30]), 30);
    }
}

#[test]
fn the_token_floor_is_clamped_to_the_servers_time() {
    let at = |millis| Moment::BOOT + Duration::from_millis(millis);
    let floor = |wall| ServerClock::new(100, at(0), at(10)).token_floor(wall, at(2010));
    assert_eq!([0, 102_500_000, u64::MAX].map(floor), [102_000_000, 102_500_000, 103_010_000]);
}

#[test]
fn only_its_owners_release_marks_a_minimum_hold_as_released() {
    for (manner, is_released) in [(Manner::Release, true), (Manner::Revoke, false)] {
        let (client, kept) = (Fixture::default().client(), Claim { at_least: TTL, ..claim(1) });
        client.join(&kept);
        client.0.leave(&[Leave { claim: kept.key(), manner }]).now_or_never().unwrap().remove(0).unwrap();
        client.join(&claim(2));
        assert_eq!(client.record().claims[0].released, is_released, "{manner:?}");
    }
}
