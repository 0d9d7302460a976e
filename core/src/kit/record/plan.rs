//! Applies commands to a record, using the ledger's queue to decide grants. This module does no I/O.

use std::time::Duration;

use hashbrown::{HashMap, HashSet};

use super::command::Command;
use super::engine::Context;
use super::expiry::Expiry;
use super::pacing::{self, Renewals};
use super::stored::RESERVED_HOLD;
use super::{Record, Store, StoredClaim};
use crate::engine::{Left, Refusal};
use crate::ledger::{Entry, Queue};
use crate::{Claim, ClaimId, Leave, Manner, Mint, Moment, Standing};

/// The result of applying commands to a record. The answers are valid only once the new record has been written.
pub(super) struct Plan {
    pub(super) answers: Vec<Standing>,
    /// For each command, whether it ends a claim that is not in the queue.
    pub(super) left: Vec<Left>,
    /// The record to write, or `None` if the record does not change.
    pub(super) next: Option<Record>,
}

/// Builds the ledger's queue from a record that `expiry` has observed. `capacity` is used if the record has none.
pub(super) fn queue_of<S: Store>(
    context: &Context<S>,
    record: &Record,
    capacity: u32,
    expiry: &Expiry,
    now: Moment,
) -> Queue {
    let capacity = if record.capacity == 0 { capacity } else { record.capacity };
    let wall = Duration::from_micros(context.env.clock.wall_micros());
    let clock = context.store.server_clock();
    Queue::from_entries(record.claims.iter().map(|claim| {
        let since = if claim.is_foreign() { wall } else { Duration::from_millis(claim.since) };
        let margin = context.options.takeover_margin.of(claim);
        expiry.entry(claim, capacity, now - wall.saturating_sub(since), clock.zip(margin))
    }))
}

/// Computes the result of applying `commands` to a record that `expiry` has observed. `requested` is when the first attempt
/// to apply them began.
pub(super) fn plan<S: Store>(
    context: &Context<S>,
    record: &Record,
    commands: &[Command],
    (expiry, renewals): (&Expiry, &Renewals),
    requested: Moment,
    now: Moment,
) -> Plan {
    // A foreign holder has no capacity, so the first claim behind it sets the lock's capacity.
    let capacity = commands.iter().find_map(Command::claim).map(|claim| claim.capacity);
    let mut queue = queue_of(context, record, capacity.unwrap_or(1), expiry, now);
    let before = record.claims.iter().zip(queue.entries());
    let before: HashMap<_, _> = before.map(|(claim, entry)| (claim.id, (claim, entry.deadline))).collect();

    let mut mint = Mint::above(context.store.token_floor(record.token));
    let (answers, left): (Vec<Standing>, Vec<Left>) =
        commands.iter().map(|command| apply(&context.store, &mut queue, &mut mint, command, now)).collect();
    let released = released(commands, &answers);
    let renewed = commands.iter().zip(&answers).filter(|(command, standing)| {
        is_in_queue(standing) && !renewals.covers(record, command, standing, now)
    });
    let renewed: HashSet<ClaimId> =
        renewed.map(|(command, _)| command.id()).filter(|id| !released.contains(id)).collect();

    let time = context.hint_millis(now);
    // Store the time of the first attempt as the renewal timestamp, because a client schedules its next renewal from when it
    // made the request. If the timestamp advanced with each retry, waiters would pause for that next renewal too late.
    let hint = time.saturating_sub(now.since(requested).as_millis() as u64);
    let with_new_beat = |entry: &Entry, beat_min: u64, since| {
        let stored = StoredClaim::of(entry, beat_min.max(hint), now, since);
        if entry.token.is_some() && !entry.revoked && entry.at_least.is_zero() && entry.meta.is_reservation()
        {
            return StoredClaim { revoked: true, released: true, at_least: RESERVED_HOLD, ..stored };
        }
        let released = entry.revoked && released.contains(&entry.id);
        // The mark belongs to the client that has promised the lease. A client that only grants the lock keeps it as it is.
        let margin = match renewed.contains(&entry.id) {
            true => context.options.takeover_margin.mark(),
            false => before.get(&entry.id).and_then(|(old, _)| old.margin).filter(|_| !released),
        };
        StoredClaim { released, margin, ..stored }
    };
    let claims = queue.entries().map(|entry| match before.get(&entry.id) {
        // The claim had expired, and one of the commands has added it again.
        Some((old, deadline)) if *deadline <= now => {
            with_new_beat(entry, old.beat + 1, context.wall_millis())
        }
        // A new beat restarts the observers' expiry timers. That is needed after a renewal or a release, and when a minimum
        // hold has moved the deadline.
        Some((old, deadline))
            if renewed.contains(&entry.id) || released.contains(&entry.id) || *deadline != entry.deadline =>
        {
            with_new_beat(entry, old.beat + 1, old.since)
        }
        Some((old, _)) if old.is_reserved() && entry.revoked => {
            let mut claim = (*old).clone();
            claim.revoke();
            claim
        }
        Some((old, _)) if old.is_reserved() => (*old).clone(),
        Some((old, _)) => StoredClaim { token: entry.token, revoked: entry.revoked, ..(*old).clone() },
        None => with_new_beat(entry, 0, context.wall_millis()),
    });
    let mut claims: Vec<StoredClaim> = claims.collect();
    pacing::extend_waiters(&mut claims, &renewed, context.options.write_spacing);
    let mut must_write = claims != record.claims;
    if let Some(clock) = context.store.server_clock() {
        // A refused claim does not change the queue. But the next try may come from another process, which needs this
        // client's observation times to be stored in the record.
        let needs_observation = answers.iter().any(|standing| matches!(standing, Standing::Refused(_)));
        let latest = clock.at_most(now);
        for claim in claims.iter_mut().filter(|claim| claim.is_reserved() || !renewed.contains(&claim.id)) {
            // Do not write just to store an observation of a live foreign holder, because that would make its next renewal
            // conflict.
            let is_live_foreign =
                claim.is_foreign() && claim.renewed().is_some() && !expiry.looks_dead(claim, time, now);
            must_write |= needs_observation && claim.seen.is_none() && !is_live_foreign;
            // A stored observation time that lies in the future means that the server's clock has stepped back, so it is
            // lowered.
            claim.seen = Some(claim.seen.map_or(latest, |seen| seen.min(latest)));
        }
    }
    let next = must_write.then(|| Record {
        revision: context.new_revision(),
        token: mint.last(),
        capacity: queue.capacity().unwrap_or(record.capacity),
        claims,
    });
    Plan { answers, left, next }
}

/// The claims that these commands release, and do not join again afterwards.
fn released(commands: &[Command], answers: &[Standing]) -> HashSet<ClaimId> {
    let mut released = HashSet::new();
    for (command, standing) in commands.iter().zip(answers) {
        if matches!(command, Command::Leave(Leave { manner: Manner::Release, .. })) {
            released.insert(command.id());
        } else if is_in_queue(standing) {
            released.remove(&command.id());
        }
    }
    released
}

/// Whether the claim that got this answer holds or waits.
pub(super) fn is_in_queue(standing: &Standing) -> bool {
    matches!(standing, Standing::Held { .. } | Standing::Queued { .. })
}

fn apply(
    store: &impl Store,
    queue: &mut Queue,
    mint: &mut Mint,
    command: &Command,
    now: Moment,
) -> (Standing, Left) {
    // The list of grants is not used, because waiters learn of grants from the record once it is written.
    let granted = &mut Vec::new();
    let standing = match command {
        Command::Join(claim) | Command::Try(claim) => {
            let join = if matches!(command, Command::Try(_)) { Queue::try_claim } else { Queue::join };
            // Remove expired claims first, so that they do not count towards the record's size limit.
            queue.settle(now, mint, granted);
            if has_room(store, queue, claim) {
                return (join(queue, now, claim, mint, granted), Left::Done);
            }
            // The record is full. If the claim would also be refused for another reason, report that reason instead.
            Standing::Refused(match join(&mut queue.clone(), now, claim, &mut mint.clone(), granted) {
                Standing::Refused(why) => why,
                _ => Refusal::QueueFull { max: queue.entries().len() as u32 },
            })
        }
        Command::Refresh(refresh) => {
            queue.refresh(now, refresh.claim.id, (refresh.ttl, refresh.raise), mint, granted)
        }
        Command::Leave(leave) => {
            let existed = queue.leave(now, leave.claim.id, leave.manner, mint, granted);
            return (Standing::Gone, Left::missing_if(!existed));
        }
    };
    (standing, Left::Done)
}

fn has_room(store: &impl Store, queue: &Queue, claim: &Claim) -> bool {
    queue.entries().any(|entry| entry.id == claim.id)
        || store.fits(&claim.name, queue.entries().map(|entry| &entry.meta).chain([&claim.meta]))
}
