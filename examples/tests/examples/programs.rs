//! Runs the example programs and checks their output.

use std::process::Command;

use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::Redis;

/// What a program prints.
fn run(program: &str, arguments: &[&str]) -> Vec<String> {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

/// The number before this word.
fn count(line: &str, word: &str) -> u64 {
    let words: Vec<&str> = line.split([' ', ',']).collect();
    let at =
        words.iter().position(|other| *other == word).unwrap_or_else(|| panic!("no `{word}` in `{line}`"));
    words[at - 1].parse().unwrap_or_else(|_| panic!("no number before `{word}` in `{line}`"))
}

/// Runs each example, without the lock and with it: one test each on the default engine, and one test of all for each server.
macro_rules! examples {
    ($($example:ident),+) => {
        mod with_locks_in_a_file {
            $(#[test]
            fn $example() {
                super::$example(&[]);
            })+
        }

        fn all(engine: &[&str]) {
            $($example(engine);)+
        }
    };
}
examples!(last_item, flash_sale, seat, reserve, paused, nightly, optimistic, transfer, leader);

#[test]
#[ignore = "long: over 10 s"]
fn with_locks_in_redis() {
    all(&["--engine", &Redis::start().unwrap().url()]);
}

#[test]
#[ignore = "long: over 10 s"]
fn with_locks_in_postgres() {
    all(&["--engine", &Postgres::start().unwrap().url()]);
}

#[test]
#[ignore = "long: three servers and an outage"]
fn the_global_shop_on_redis_and_etcd_survives_the_loss_of_a_region() {
    let said = run(env!("CARGO_BIN_EXE_global-shop"), &[]);
    let homes: Vec<_> = said[..4].iter().map(|line| line.split_once(": acquired in ").unwrap().0).collect();
    assert_eq!(
        homes,
        [
            "carts/42 on redis-eu",
            "inventory/eu/7 on redis-eu",
            "inventory/us/7 on redis-us",
            "payments/42 on global"
        ]
    );
    assert_eq!(
        said[4..],
        [
            "the region us is lost",
            "carts/42 is acquired",
            "inventory/eu/7 is acquired",
            "inventory/us/7 is unavailable",
            "payments/42 is acquired",
            "the region us is back",
            "inventory/us/7 is acquired",
        ]
    );
}

fn last_item(engine: &[&str]) {
    let said = run(env!("CARGO_BIN_EXE_last-item"), engine);
    assert!(count(&said[0], "sold") > 1, "without the lock it was not oversold: {}", said[0]);
    assert_eq!(said[1], "with the lock: 1 in stock, 8 buyers, 1 sold");
}

fn flash_sale(engine: &[&str]) {
    let said = run(env!("CARGO_BIN_EXE_flash-sale"), engine);
    assert!(count(&said[0], "sold") > 100, "without the lock it was not oversold: {}", said[0]);
    assert_eq!(said[1], "with the lock: 100 in stock, 2000 buyers, 100 sold");
}

fn seat(engine: &[&str]) {
    let said = run(env!("CARGO_BIN_EXE_seat"), engine);
    assert_eq!(said[0], "without the lock: seat 12A is booked by Ann and Bob");
    assert!(
        ["Ann", "Bob"].iter().any(|who| said[1] == format!("with the lock: seat 12A is booked by {who}")),
        "{}",
        said[1]
    );
}

fn reserve(engine: &[&str]) {
    assert_eq!(
        run(env!("CARGO_BIN_EXE_reserve"), engine),
        [
            "without the lock: 10 in stock, 1 reserved, 10 left",
            "a caller that does not wait finds the lock busy",
            "a caller that waits for 5 s may reserve",
            "the count's lock was renewed",
            "with the lock: 10 in stock, 1 reserved, 9 left",
        ]
    );
}

fn paused(engine: &[&str]) {
    assert_eq!(
        run(env!("CARGO_BIN_EXE_paused"), engine),
        [
            "without a fence: 100 + 10 + 1 is 101; the paused holder wrote",
            "with a fence: 100 + 10 + 1 is 110; the paused holder was refused (stale)"
        ]
    );
}

fn nightly(engine: &[&str]) {
    assert_eq!(
        run(env!("CARGO_BIN_EXE_nightly"), engine),
        ["without the lock: 3 nodes, the job ran 3 times", "with the lock: 3 nodes, the job ran 1 times"]
    );
}

/// Optimistic attempts are cheap without contention and expensive with it.
fn optimistic(engine: &[&str]) {
    let said = run(env!("CARGO_BIN_EXE_optimistic"), engine);
    let reads: Vec<u64> = said.iter().map(|line| count(line, "reads")).collect();
    let updates: Vec<u64> = said.iter().map(|line| count(line, "updates")).collect();
    assert_eq!(updates, [200, 200, 200, 192, 192, 192], "an update was lost");
    assert_eq!(reads[..3], [200, 200, 200]);
    // All but one of the attempts are wasted each time; the lock wastes none.
    assert!(reads[3] > 4 * reads[5] && reads[5] == 192, "{said:?}");
}

fn transfer(engine: &[&str]) {
    assert_eq!(
        run(env!("CARGO_BIN_EXE_transfer"), engine),
        [
            "one lock after the other: 0 of 2 transfers were made",
            "both locks at once: 2 of 2 transfers were made"
        ]
    );
}

fn leader(engine: &[&str]) {
    let mut said = run(env!("CARGO_BIN_EXE_leader"), engine);
    said.sort_unstable();
    assert_eq!(said, [1, 2, 3].map(|node| format!("10.0.0.{node}:7000 leads, and is killed")));
}
