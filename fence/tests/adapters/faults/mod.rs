//! The fence under unusual server settings, restricted access, size limits, stalled peers and paused nodes.

mod consul;
mod file;
mod hierarchy;
mod mysql;
mod object;
mod postgres;
mod redis;
mod sqlite;
mod tower;

use std::fmt::{Debug, Display};
use std::time::Duration;

use leasehold_core::{Env, Mode, Name, Token};
use leasehold_fence::Sequencer;

fn holder(lock: &str, token: u64) -> Sequencer {
    Sequencer::new(Name::new(lock).unwrap(), Token::new(token).unwrap(), Mode::Exclusive)
}

#[track_caller]
fn assert_fails<T: Debug, E: Display>(result: Result<T, E>, words: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(words), "expected `{words}` in: {error}");
}

/// Turns a hang into a failure.
async fn finishes<T>(future: impl Future<Output = T>) -> T {
    let env = Env::system();
    env.clock.in_time(env.now() + Duration::from_secs(30), future).await.expect("it hangs")
}
