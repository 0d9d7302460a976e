//! The registry of this client's claims. For each claim, it stores the replica that serves it, and its public id: the id under
//! which the service lists the claim.

use std::cmp::Reverse;
use std::mem::replace;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::kit::forward::LATE_MAX;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Claim, ClaimId, ClaimRef, Moment, Token};
use tokio::sync::Notify;

use crate::connection::replica::Replica;

/// Expired records are removed whenever the table has doubled in size, but not while it is smaller than this.
const SWEEP_MIN: usize = 64;
/// The most records of claims that have expired but are [kept](Claims::keep), or whose joins have all failed. A client removes
/// fewer claims than this.
const KEPT_MAX: usize = 32_768;

pub(crate) struct Claims {
    /// How long a request may be in flight.
    timeout: Duration,
    dead_ttls: u32,
    table: Mutex<Table>,
    /// Signals that a claim has become a hold.
    pub(super) granted: Notify,
}

#[derive(Default)]
struct Table {
    records: HashMap<ClaimRef, Record>,
    by_public_id: HashMap<ClaimId, ClaimId>,
    sweep_at: usize,
    /// See [`Claims::is_incomplete`].
    incomplete_until: Moment,
}

struct Record {
    replica: Arc<Replica>,
    public_id: Option<ClaimId>,
    /// The token, for as long as this client holds the lock.
    token: Option<Token>,
    /// A reservation is no hold of this client, because the client does not renew it.
    is_reservation: bool,
    /// How many joins are in flight or may have been applied. While this is not zero, the claim is pinned to its replica, because
    /// it would be two separate contenders if it joined through two replicas.
    joins: u32,
    /// When the latest `join` has timed out.
    joining_until: Moment,
    at_least: Duration,
    /// The time after which the claim has certainly expired, so that its record can be removed.
    until: Moment,
    /// See [`Claims::keep`].
    kept_until: Moment,
}

impl Table {
    fn sweep(&mut self, now: Moment) {
        let is_spare =
            |record: &Record| record.until < now || record.public_id.is_none() && record.joining_until < now;
        let needed_until = |record: &Record| record.until.max(record.kept_until);
        // The client keeps the removals of minimum holds longest, and among them the oldest.
        let rank =
            |claim: &ClaimRef, record: &Record| (Reverse(record.at_least), record.joining_until, claim.id);
        let spare = self.records.iter().filter(|(_, record)| is_spare(record) && needed_until(record) >= now);
        let mut ranks: Vec<_> = spare.map(|(claim, record)| rank(claim, record)).collect();
        let cut = (ranks.len() > KEPT_MAX).then(|| *ranks.select_nth_unstable(KEPT_MAX).1);
        let is_dropped = |claim: &ClaimRef, record: &mut Record| {
            needed_until(record) < now
                || is_spare(record) && cut.is_some_and(|cut| rank(claim, record) >= cut)
        };
        for (_, record) in self.records.extract_if(is_dropped) {
            self.incomplete_until = self.incomplete_until.max(needed_until(&record));
            if let Some(id) = record.public_id {
                self.by_public_id.remove(&id);
            }
        }
        self.sweep_at = SWEEP_MIN.max(2 * self.records.len());
    }
}

impl Claims {
    pub(crate) fn new(timeout: Duration, dead_ttls: u32) -> Self {
        Self { timeout, dead_ttls, table: Mutex::default(), granted: Notify::new() }
    }

    fn extend(&self, record: &mut Record, ttl: Duration, now: Moment) {
        record.until =
            record.until.max(now + self.timeout + ttl.saturating_mul(self.dead_ttls) + record.at_least);
    }

    /// Records a `join` that is about to be sent, and returns its destination. That is `current`, unless an earlier `join` has
    /// pinned the claim to another replica.
    pub(crate) fn joining(&self, claim: &Claim, current: Arc<Replica>, now: Moment) -> Arc<Replica> {
        let mut table = self.table.lock().unpoisoned();
        if table.records.len() >= table.sweep_at {
            table.sweep(now);
        }
        let record = table.records.entry(claim.key()).or_insert_with(|| Record {
            replica: Arc::clone(&current),
            public_id: None,
            token: None,
            is_reservation: claim.meta.is_reservation(),
            joins: 0,
            joining_until: now,
            at_least: claim.at_least,
            until: now,
            kept_until: now,
        });
        if record.joins == 0 {
            record.replica = current;
        }
        (record.joins, record.joining_until) = (record.joins.saturating_add(1), now + self.timeout);
        self.extend(record, claim.ttl, now);
        Arc::clone(&record.replica)
    }

    /// Records that one `join` of the claim is known to have had no effect, so that it no longer pins the claim to its replica.
    pub(crate) fn not_joined(&self, claim: &ClaimRef) {
        if let Some(record) = self.table.lock().unpoisoned().records.get_mut(claim) {
            record.joins = record.joins.saturating_sub(1);
        }
    }

    /// Moves a claim to another replica after its latest `join` had no effect. Returns `false` and changes nothing if another
    /// `join` still pins the claim.
    pub(crate) fn relocate(&self, claim: &ClaimRef, replica: &Arc<Replica>) -> bool {
        let mut table = self.table.lock().unpoisoned();
        let record = table.records.get_mut(claim).filter(|record| record.joins == 1);
        record.map(|record| record.replica = Arc::clone(replica)).is_some()
    }

    /// Records a `refresh` that is about to be sent. Returns the claim's replica and its token, or `None` if this client has no
    /// record of the claim.
    pub(crate) fn refreshing(
        &self,
        claim: &ClaimRef,
        ttl: Duration,
        now: Moment,
    ) -> Option<(Arc<Replica>, Option<Token>)> {
        let mut table = self.table.lock().unpoisoned();
        let record = table.records.get_mut(claim)?;
        self.extend(record, ttl, now);
        Some((Arc::clone(&record.replica), record.token))
    }

    /// Records that the claim holds its lock with this token, or that it does not hold it.
    pub(crate) fn set_token(&self, claim: &ClaimRef, token: Option<Token>) {
        if let Some(record) = self.table.lock().unpoisoned().records.get_mut(claim)
            && !record.is_reservation
            && replace(&mut record.token, token).is_none()
            && token.is_some()
        {
            self.granted.notify_one();
        }
    }

    /// The address that serves one of this client's holds, or `None` if it has none.
    pub(super) fn address_of_a_hold(&self, now: Moment) -> Option<usize> {
        let table = self.table.lock().unpoisoned();
        let hold = table.records.values().find(|record| record.token.is_some() && now < record.until)?;
        Some(hold.replica.preferred())
    }

    /// Records the public id that the service has reported for the claim. Returns `false` if the service reported another id
    /// before, because the reply is then about a different claim. That happens if the service has been given another engine, or
    /// if the bearer token now belongs to another principal.
    pub(crate) fn confirm(&self, claim: &ClaimRef, public_id: ClaimId) -> bool {
        let Table { records, by_public_id, .. } = &mut *self.table.lock().unpoisoned();
        let Some(record) = records.get_mut(claim) else { return true };
        if record.public_id.is_none() {
            record.public_id = Some(public_id);
            by_public_id.insert(public_id, claim.id);
        }
        record.public_id == Some(public_id)
    }

    /// Records that the claim has been released or evicted. The record is kept until the minimum hold has ended and the requests
    /// in flight have timed out.
    pub(crate) fn left(&self, claim: &ClaimRef, now: Moment) {
        if let Some(record) = self.table.lock().unpoisoned().records.get_mut(claim) {
            record.until = now + self.timeout + record.at_least;
        }
    }

    /// Keeps the record of a claim whose `join` may still arrive, for as long as the client evicts that claim. Without the record,
    /// it would count as another client's claim, whose eviction needs the right `admin`. Returns whether it was kept already.
    pub(crate) fn keep(&self, claim: &ClaimRef, now: Moment) -> bool {
        let (mut table, until) = (self.table.lock().unpoisoned(), now + LATE_MAX + Duration::from_secs(60));
        table.records.get_mut(claim).is_some_and(|record| replace(&mut record.kept_until, until) > now)
    }

    /// Whether an outage has displaced the records of claims that the client may still remove.
    pub(crate) fn is_incomplete(&self, now: Moment) -> bool {
        now < self.table.lock().unpoisoned().incomplete_until
    }

    /// The claim's replica, or `None` if this client has no record of the claim.
    pub(crate) fn find(&self, claim: &ClaimRef) -> Option<Arc<Replica>> {
        self.table.lock().unpoisoned().records.get(claim).map(|record| Arc::clone(&record.replica))
    }

    /// Translates a public id from a listing back to the `ClaimId` that this client uses. The id of another client's claim is
    /// returned unchanged.
    pub(crate) fn known_id(&self, public_id: ClaimId) -> ClaimId {
        self.table.lock().unpoisoned().by_public_id.get(&public_id).copied().unwrap_or(public_id)
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::url::EngineUrl;
    use leasehold_core::{Env, Meta, Name};

    use super::*;
    use crate::Config;
    use crate::connection::transport::Transport;

    const MINUTE: Duration = Duration::from_secs(60);

    /// A replica at a dummy address. The tests send nothing to it.
    fn replica(home: &str) -> Arc<Replica> {
        let config = Config::from_url(EngineUrl::parse("leasehold://127.0.0.1:1?token=t").unwrap()).unwrap();
        Arc::new(Replica::new(&Arc::new(Transport::new(&config, Env::system()).unwrap()), home.into(), 0))
    }

    fn claim(id: u128) -> Claim {
        let (name, id, meta) = (Name::new("m").unwrap(), ClaimId(id), Meta::default());
        Claim { name, id, capacity: 1, weight: 1, ttl: MINUTE, at_least: Duration::ZERO, raise: None, meta }
    }

    #[test]
    fn claim_moves_only_if_no_join_may_have_applied() {
        let (claims, claim) = (Claims::new(MINUTE, 1), claim(1));
        let join = |current| claims.joining(&claim, replica(current), Moment::BOOT).home.clone();
        assert_eq!(join("a"), "a");
        claims.not_joined(&claim.key());
        assert_eq!(join("b"), "b");
        assert_eq!(join("c"), "b");
        claims.not_joined(&claim.key());
        assert_eq!(join("c"), "b", "the first join at b has no known outcome");
        assert!(!claims.relocate(&claim.key(), &replica("d")));
        claims.not_joined(&claim.key());
        assert!(claims.relocate(&claim.key(), &replica("d")));
        assert_eq!(join("c"), "d");
    }

    #[test]
    fn confirm_rejects_a_changed_public_id() {
        let (claims, claim) = (Claims::new(MINUTE, 1), claim(1));
        claims.joining(&claim, replica(""), Moment::BOOT);
        assert_eq!([7, 8, 7].map(|id| claims.confirm(&claim.key(), ClaimId(id))), [true, false, true]);
    }

    #[test]
    fn a_claim_whose_join_may_arrive_late_is_kept_while_it_is_evicted() {
        let claims = Claims::new(MINUTE, 1);
        let [late, other] =
            [1, 2].map(|id| (claims.joining(&claim(id), replica(""), Moment::BOOT), claim(id).key()).1);
        assert_eq!([(); 2].map(|()| claims.keep(&late, Moment::BOOT)), [false, true]);
        claims.left(&late, Moment::BOOT);
        claims.table.lock().unpoisoned().sweep(Moment::BOOT + LATE_MAX);
        assert!(claims.find(&late).is_some() && claims.find(&other).is_none());
        claims.table.lock().unpoisoned().sweep(Moment::BOOT + LATE_MAX * 2);
        assert!(claims.find(&late).is_none());
    }

    #[test]
    fn the_number_of_kept_claims_is_limited() {
        let (claims, replica) = (Claims::new(MINUTE, 1), replica(""));
        for claim in (0..KEPT_MAX as u128 + 10).map(claim) {
            claims.joining(&claim, Arc::clone(&replica), Moment::BOOT);
            claims.keep(&claim.key(), Moment::BOOT);
        }
        claims.table.lock().unpoisoned().sweep(Moment::BOOT + LATE_MAX);
        assert_eq!(claims.table.lock().unpoisoned().records.len(), KEPT_MAX);
    }

    #[test]
    fn failed_joins_are_limited_and_displace_no_held_claim_or_minimum_hold() {
        let (claims, replica) = (Claims::new(MINUTE, 1), replica(""));
        let long = |id| Claim { ttl: MINUTE * 60, ..claim(id) };
        let (held, reserved) = (long(u128::MAX), Claim { at_least: MINUTE, ..long(u128::MAX - 1) });
        let count_after = |more: &mut dyn Iterator<Item = Claim>| {
            more.for_each(|claim| drop(claims.joining(&claim, Arc::clone(&replica), Moment::BOOT)));
            claims.confirm(&held.key(), ClaimId(7));
            let now = Moment::BOOT + MINUTE * 2;
            claims.table.lock().unpoisoned().sweep(now);
            let count = claims.table.lock().unpoisoned().records.len();
            (count, claims.is_incomplete(now))
        };
        assert_eq!(count_after(&mut [held.clone(), reserved.clone()].into_iter()), (2, false));
        assert_eq!(count_after(&mut (0..KEPT_MAX as u128 + 10).map(long)), (KEPT_MAX + 1, true));
        assert!(claims.find(&held.key()).is_some() && claims.find(&reserved.key()).is_some());
    }

    #[test]
    fn expired_claims_are_forgotten_and_renewed_ones_kept() {
        let (claims, replica, renewed) = (Claims::new(MINUTE, 1), replica(""), claim(0));
        claims.joining(&renewed, Arc::clone(&replica), Moment::BOOT);
        for minute in 1..1000 {
            let (claim, now) = (claim(minute.into()), Moment::BOOT + MINUTE * minute);
            claims.joining(&claim, Arc::clone(&replica), now);
            claims.confirm(&claim.key(), ClaimId(!claim.id.0));
            assert!(claims.refreshing(&renewed.key(), MINUTE, now).is_some());
        }
        let table = claims.table.lock().unpoisoned();
        assert!(table.records.len() <= SWEEP_MIN && table.by_public_id.len() <= SWEEP_MIN);
    }
}
