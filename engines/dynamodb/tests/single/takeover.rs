//! `takeover_margin`: clients that each try once get past dead claims. The relay sets the server's clock.

use leasehold_core::engine::{Refusal, Validity};
use leasehold_core::{Claim, Engine, ErrorKind, Leave, Manner, Meta, Standing};
use leasehold_testkit::dynamodb::DynamoDb as Server;
use serde_json::json;

use crate::relay::Relay;
use crate::support::*;

/// Claims last for an hour, so a takeover is due 70 minutes after an observation.
const OPTION: &str = "&takeover_margin=10m";
const OFF: &str = "&takeover_margin=off";

struct Table {
    server: Server,
    relay: Relay,
}

impl Table {
    fn start() -> Self {
        let server = Server::start().unwrap();
        let table = Self { relay: Relay::before(server.addr()), server };
        table.at("00:00");
        table
    }

    fn at(&self, time: &str) {
        self.relay.set_date(&format!("Thu, 01 Jan 2026 {time}:00 GMT"));
    }

    fn url(&self, options: &str) -> String {
        format!("{}&timeout=600s{options}", self.server.url_of(self.server.table(), self.relay.addr()))
    }

    /// Whether a new client gets the lock at this time without waiting. If so, it releases the lock again.
    async fn try_at(&self, time: &str, options: &str, claim: &Claim) -> bool {
        self.at(time);
        let engine = open_without_time_outs(&self.url(options)).await;
        let is_held = matches!(
            engine.try_claim(std::slice::from_ref(claim)).await[0].clone().unwrap(),
            Standing::Held { .. }
        );
        if is_held {
            engine.release(claim).await;
        }
        is_held
    }
}

#[tokio::test]
async fn by_default_a_later_try_takes_over_five_minutes_after_the_ttl() {
    // The first claim enters an empty queue, and the others are written with the whole queue.
    for (options, renews, waiters) in [("", false, 0), (OFF, false, 0), ("", true, 0), ("", false, 2)] {
        let (table, dead, next) = (Table::start(), claim("m", 1), claim("m", 9));
        let holder = open_without_time_outs(&table.url("")).await;
        let first = token(&holder.join_one(&dead).await);
        if renews {
            token(&holder.look(&dead).await);
        }
        for id in 0..waiters {
            holder.join_one(claim("m", 2 + id)).await;
        }
        assert!(!table.try_at("00:00", options, &next).await, "the first try only observes");
        assert!(!table.try_at("01:04", options, &next).await, "the margin has not passed");
        table.at("01:06");
        let engine = open_without_time_outs(&table.url(options)).await;
        assert!(token(&engine.join_one(&next).await) > first);
        assert_eq!(holder.look(&dead).await, Standing::Gone);
    }
}

#[tokio::test]
async fn only_an_explicit_margin_takes_over_an_unmarked_claim() {
    let (table, dead, next) = (Table::start(), claim("m", 1), claim("m", 2));
    let holder = open_without_time_outs(&table.url(OFF)).await;
    let first = token(&holder.join_one(&dead).await);
    assert!(!table.try_at("05:00", OPTION, &next).await, "the first try only observes");
    assert!(!table.try_at("06:05", OPTION, &next).await, "the margin has not passed");
    assert!(!table.try_at("23:00", "", &next).await, "the claim has no mark");
    let engine = open_without_time_outs(&table.url(OPTION)).await;
    assert!(token(&engine.join_one(&next).await) > first);
    assert_eq!(holder.look(&dead).await, Standing::Gone);
    let default = open_without_time_outs(&table.url("")).await;
    let validities = [holder, engine, default].map(|engine| engine.info().validity);
    assert_eq!(validities, [Validity::Proven, Validity::Estimated, Validity::Estimated]);
}

#[tokio::test]
async fn an_explicit_margin_lengthens_the_mark_but_never_shortens_it() {
    for (options, early, late) in [(OPTION, "01:09", "01:11"), ("&takeover_margin=1s", "01:04", "01:06")] {
        let (table, next) = (Table::start(), claim("m", 2));
        token(&open_without_time_outs(&table.url(options)).await.join_one(claim("m", 1)).await);
        for (time, is_taken) in [("00:00", false), (early, false), (late, true)] {
            assert_eq!(table.try_at(time, "", &next).await, is_taken, "{options}, {time}");
        }
    }
}

/// This also restores a mark that a client of 0.8 has dropped.
#[tokio::test]
async fn the_last_renewal_decides_the_mark() {
    for (joins, renews, is_taken) in [("", OFF, false), (OFF, "", true)] {
        let (table, dead, next) = (Table::start(), claim("m", 1), claim("m", 2));
        token(&open_without_time_outs(&table.url(joins)).await.join_one(&dead).await);
        token(&open_without_time_outs(&table.url(renews)).await.look(&dead).await);
        assert!(!table.try_at("00:00", "", &next).await);
        assert_eq!(table.try_at("09:00", "", &next).await, is_taken, "{renews}");
    }
}

/// The grant starts the waiter's minimum hold, so the releasing client rewrites that claim.
#[tokio::test]
async fn a_granted_minimum_hold_keeps_its_length_and_its_owners_mark() {
    for (releases, waits, is_taken) in [("", OFF, false), (OFF, "", true)] {
        let (table, first, next) = (Table::start(), claim("m", 1), claim("m", 3));
        let holder = open_without_timers(&table.url(releases)).await;
        token(&holder.join_one(&first).await);
        let waiter = open_without_timers(&table.url(waits)).await;
        assert_eq!(ahead(&waiter.join_one(Claim { at_least: 2 * LONG, ..claim("m", 2) }).await), 1);
        holder.release(&first).await;
        assert!(!table.try_at("02:04", "", &next).await);
        assert_eq!(table.try_at("02:06", "", &next).await, is_taken, "{waits}");
    }
}

#[tokio::test]
async fn a_renewal_restarts_the_observation() {
    let (table, alive, next) = (Table::start(), claim("m", 1), claim("m", 2));
    let holder = open_without_time_outs(&table.url("")).await;
    token(&holder.join_one(&alive).await);
    for time in ["00:00", "02:00", "04:00"] {
        assert!(!table.try_at(time, "", &next).await, "{time}");
        token(&holder.look(&alive).await);
    }
    assert!(!table.try_at("06:00", "", &next).await);
    // A client judges the expiry of its own claims by its own clock, whatever other clients have observed.
    table.at("08:00");
    token(&holder.look(&alive).await);
}

#[tokio::test]
async fn takeover_removes_dead_claims_and_keeps_a_live_reader() {
    let table = Table::start();
    let share = |id, weight| Claim { capacity: 100, weight, ..claim("m", id) };
    let (alive, writer) = (share(2, 1), share(9, 100));
    let others = open_without_time_outs(&table.url("")).await;
    others.join(&[share(1, 1), alive.clone(), share(3, 1), share(4, 100), share(5, 1)]).await;
    assert!(!table.try_at("00:00", OPTION, &writer).await);
    // Only the live reader gets a new heartbeat.
    table.at("01:15");
    token(&others.look(&alive).await);
    assert!(!table.try_at("01:15", OPTION, &writer).await);
    assert!(table.try_at("01:15", OPTION, &share(8, 1)).await, "the dead writer blocks no reader");
    others.release(&alive).await;
    assert!(table.try_at("01:15", OPTION, &writer).await);
}

#[tokio::test]
async fn an_at_least_hold_is_counted_from_its_release() {
    let table = Table::start();
    let job = |id| Claim { at_least: LONG, ..claim("m", id) };
    assert!(table.try_at("00:00", OPTION, &job(1)).await);
    assert!(table.try_at("01:15", OPTION, &job(2)).await);
    assert!(!table.try_at("02:10", OPTION, &job(3)).await);
}

#[tokio::test]
async fn without_a_mark_released_minimum_holds_expire_but_revoked_ones_stay() {
    let table = Table::start();
    let job = |id| Claim { at_least: LONG, ..claim("m", id) };
    assert!(table.try_at("00:00", OFF, &job(1)).await);
    assert!(!table.try_at("00:59", "", &job(2)).await);
    table.at("01:01");
    let engine = open_without_time_outs(&table.url(OFF)).await;
    token(&engine.join_one(&job(3)).await);
    engine.leave(&[Leave { claim: job(3).key(), manner: Manner::Revoke }]).await.remove(0).unwrap();
    assert!(!table.try_at("09:00", "", &job(4)).await, "the revoked holder may still be working");
}

/// The observation must be written although a refused claim changes nothing else, and it must fit even into a full item.
#[tokio::test]
async fn a_refused_join_still_records_its_observation() {
    let table = Table::start();
    let others = open_without_time_outs(&table.url("")).await;
    token(&others.join_one(Claim { capacity: 3, ..claim("semaphore", 1) }).await);
    let meta = Meta { owner: "x".repeat(1024).into(), payload: None };
    let large = |id| Claim { capacity: 1000, meta: meta.clone(), ..claim("full", id) };
    for batch in (1..=400).map(large).collect::<Vec<_>>().chunks(others.info().batch_max) {
        others.join(batch).await;
    }
    let engine = open_without_time_outs(&table.url(OPTION)).await;
    let (mutex, last) = (claim("semaphore", 2), large(401));
    assert!(matches!(engine.join_one(&mutex).await, Standing::Refused(Refusal::Capacity { .. })));
    assert!(matches!(engine.join_one(&last).await, Standing::Refused(Refusal::QueueFull { .. })));
    assert!(table.try_at("01:15", OPTION, &mutex).await);
    assert!(table.try_at("01:15", OPTION, &last).await);
}

#[tokio::test]
async fn a_foreign_holder_is_observed_by_its_version() {
    let (table, next) = (Table::start(), claim("m", 1));
    let options = format!("{OPTION}&layout=aws");
    let renew = |version: &str| {
        let request = json!({
            "TableName": table.server.table(),
            "Key": { "lock_name": { "S": "m" } },
            "UpdateExpression": "SET recordVersionNumber = :version, leaseDuration = :lease",
            "ExpressionAttributeValues": { ":version": { "S": version }, ":lease": { "S": "3600000" } },
        });
        table.server.ask("UpdateItem", &request).unwrap();
    };
    renew("first");
    assert!(!table.try_at("00:00", &options, &next).await);
    renew("second");
    assert!(!table.try_at("02:00", &options, &next).await);
    assert!(table.try_at("03:15", &options, &next).await);
}

#[tokio::test]
async fn a_busy_lock_is_explained_if_a_claim_looks_dead() {
    for (options, remedy) in [("", "after that TTL and another 5m"), (OFF, "`takeover_margin=5s`")] {
        let (table, dead) = (Table::start(), claim("m", 1));
        token(&open_without_time_outs(&table.url(options)).await.join_one(&dead).await);
        assert!(!table.try_at("00:00", "", &claim("m", 2)).await);
        for (time, looks_dead) in [("00:55", false), ("01:03", true)] {
            table.at(time);
            let advice = open_without_time_outs(&table.url("")).await.explain_busy(&dead.name).await;
            assert_eq!(advice.is_some_and(|advice| advice.contains(remedy)), looks_dead, "{time}");
        }
    }
}

#[tokio::test]
async fn only_an_explicit_margin_is_refused_without_a_date_header() {
    let table = Table::start();
    table.relay.set_date("unknown");
    for options in ["", OFF] {
        open_without_time_outs(&table.url(options)).await;
    }
    let error = try_open(&table.url(OPTION)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    assert!(error.to_string().contains("`Date` header"), "{error}");
}
