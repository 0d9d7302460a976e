//! Helpers that open engines and clients on a test server, and that inspect the server's keys.

use std::time::Duration;

use leasehold_core::{ClaimId, ClaimRef, Manner, Mode, Name, Standing, Token};
use leasehold_redis::{Config, Redis};
use leasehold_testkit::redis::{Redis as Server, Reply};

pub(crate) use leasehold_testkit::events::*;
pub(crate) use leasehold_testkit::requests::*;

leasehold_testkit::engine_helpers!(Redis, Config);

/// A TTL longer than any test, so that a leaked claim makes its test hang instead of expiring unnoticed.
pub(crate) const LONG: Duration = Duration::from_secs(3600);

/// The line of ACL rules in `docs/engines/redis.md` that starts with this rule.
pub(crate) fn rights(first: &str) -> &'static str {
    include_str!("../../../../docs/engines/redis.md").lines().find(|line| line.starts_with(first)).unwrap()
}

/// Checks that locking, waiting, listing and releasing work with this URL.
pub(crate) async fn works(url: &str) {
    let engine = open(url).await;
    token(&engine.join_one(claim("r", 1)).await);
    assert_eq!(ahead(&engine.join_one(claim("r", 2)).await), 1);
    assert_eq!(engine.names("", 10).await, ["r"]);
    engine.release(&key("r", 1)).await;
    token(&engine.look(&key("r", 2)).await);
    engine.try_leave(&key("r", 2), Manner::Evict).await.unwrap();
    assert!(engine.names("", 10).await.is_empty());
}

/// A claim's id as it is stored in the lock's key.
pub(crate) fn hex(id: u128) -> String {
    ClaimId(id).to_string()
}

/// Acquires and releases a lock, and returns the token that it got.
pub(crate) async fn next_token(engine: &Redis, resource: &str, id: u128) -> u64 {
    let got = token(&engine.join_one(claim(resource, id)).await).get();
    engine.release(&key(resource, id)).await;
    got
}

/// Checks that a fence which has seen the token `seen` refuses the token `lower`.
pub(crate) async fn fence_refuses(lower: u64, seen: u64) {
    let fence = leasehold_fence::Memory::new();
    let holder = |token| {
        let (name, token) = (Name::new("r").unwrap(), Token::new(token).unwrap());
        leasehold_fence::Sequencer::new(name, token, Mode::Exclusive)
    };
    drop(fence.enter(holder(seen)).await.unwrap());
    assert_eq!(fence.enter(holder(lower)).await.unwrap_err().seen, seen);
}

/// Polls until the claim is held, and returns its token.
pub(crate) async fn until_held(engine: &Redis, claim: &ClaimRef) -> Token {
    let mut held = None;
    until("the claim is held", async || {
        match engine.look(claim).await {
            Standing::Held { token, .. } => held = Some(token),
            Standing::Queued { .. } => {}
            other => panic!("{other:?}"),
        }
        held.is_some()
    })
    .await;
    held.unwrap()
}

/// Commands that a test sends directly to the server.
pub(crate) trait Ask {
    /// Runs one command, whose words are separated by spaces.
    fn ask(&self, command: &str) -> Reply;
    /// The string at a key, if there is one. For an uncontended claim, only its id is returned.
    fn get(&self, key: &str) -> Option<String>;
    /// How many milliseconds a key has left.
    fn pttl(&self, key: &str) -> i64;
    /// All keys except the token counters.
    fn keys(&self) -> Vec<String>;
    /// The key of the token counter. Panics unless there is exactly one.
    fn counter(&self) -> String;
}

fn is_counter(key: &str) -> bool {
    key.len() == "leasehold:{xyz}".len() && key.starts_with("leasehold:{") && key.ends_with('}')
}

fn all_keys(server: &Server) -> Vec<String> {
    server.ask("KEYS *").list().iter().map(|key| key.text().to_owned()).collect()
}

impl Ask for Server {
    fn ask(&self, command: &str) -> Reply {
        self.command(command.split(' ')).unwrap()
    }

    fn get(&self, key: &str) -> Option<String> {
        match self.command(["GET", key]).unwrap() {
            Reply::Nil => None,
            reply => {
                let text = reply.text();
                // Keeps only the id of an uncontended claim, and drops the fields that follow it.
                Some(text.split_once("leasehold:{").map_or(text, |(id, _)| id).to_owned())
            }
        }
    }

    fn pttl(&self, key: &str) -> i64 {
        self.command(["PTTL", key]).unwrap().int()
    }

    fn keys(&self) -> Vec<String> {
        all_keys(self).into_iter().filter(|key| !is_counter(key)).collect()
    }

    fn counter(&self) -> String {
        let counters: Vec<String> = all_keys(self).into_iter().filter(|key| is_counter(key)).collect();
        assert_eq!(counters.len(), 1, "{counters:?}");
        counters[0].clone()
    }
}
