//! `setting`: one text per lock space, changed by compare-and-set.

use std::sync::Arc;

use futures_util::future::try_join;
use leasehold::{Engine, ErrorKind};
use leasehold_core::engine::{SETTING_BYTES_MAX, Swap};
use tokio::sync::Mutex;

use crate::broken::{setting, with};
use crate::setup::Setup;
use crate::test::{Test, test};
use crate::verdict::{Verdict, ensure, note};

/// Every value of this test starts with this. Any other value belongs to a routing engine and must not be overwritten.
const MARK: &str = "conformance ";

/// A setting cannot be deleted, so the test leaves what the routing engine reads as "no moves".
const EMPTY: &str = r#"{"format":1,"version":0,"moves":[]}"#;

/// Stacks may share a server, and so its one setting.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("setting", a_change_applies_only_to_the_expected_value)
            .catches("lets the last write win", with::<setting::LastWriteWins>)
            .catches("truncates the value", with::<setting::Truncates>),
    ]
}

struct Setting<'a> {
    setup: &'a Setup,
    engine: Arc<dyn Engine>,
}

impl Setting<'_> {
    async fn read(&self) -> Verdict<Option<String>> {
        self.setup.ask(async || self.engine.setting(None).await).await
    }

    async fn swap(&self, expected: Option<&str>, new: &str) -> Verdict<Option<String>> {
        let change = Swap { expected: expected.map(str::to_owned), new: new.to_owned() };
        self.setup.ask(async || self.engine.setting(Some(change.clone())).await).await
    }

    /// Whether the engine refuses changes. This change expects a value that is never stored.
    async fn is_unsupported(&self) -> bool {
        let change = Swap { expected: Some(self.setup.name("never stored")), new: EMPTY.to_owned() };
        self.engine.setting(Some(change)).await.is_err_and(|error| error.kind() == ErrorKind::Unsupported)
    }
}

async fn a_change_applies_only_to_the_expected_value(setup: Setup) -> Verdict {
    let one = Setting { setup: &setup, engine: setup.engine().await? };
    let two = Setting { setup: &setup, engine: setup.engine().await? };
    let _turn = ONE_AT_A_TIME.lock().await;
    let found = one.read().await?;
    if found.as_deref().is_some_and(|value| value != EMPTY && !value.starts_with(MARK)) {
        note("note: a routing engine uses this server's setting, so it is not tested");
        return Ok(());
    }
    let unsupported = one.is_unsupported().await;
    ensure!(two.read().await? == found, "a read or a change that does not apply has changed the setting");
    if unsupported {
        ensure!(found.is_none(), "an engine that refuses changes has the setting {found:?}");
        return Ok(());
    }

    // On a new server, the first race is for the creation.
    let mut current = found;
    for round in 0..5 {
        current = Some(race(&one, &two, current.as_deref(), round).await?);
    }
    for stale in [None, Some(MARK), current.as_deref().map(str::to_uppercase).as_deref()] {
        let after = two.swap(stale, EMPTY).await?;
        ensure!(after == current, "a change that expected {stale:?} turned {current:?} into {after:?}");
    }
    let text = format!("{MARK}ä 🔒 '\"\\ %s $1 \n ");
    let longest = format!("{text}{}", "x".repeat(SETTING_BYTES_MAX - text.len()));
    for new in [text, longest, EMPTY.to_owned()] {
        let returned = one.swap(current.as_deref(), &new).await?;
        let (bytes, stored) = (new.len(), Some(new));
        ensure!(returned == stored, "storing {bytes} bytes returned another value");
        ensure!(
            two.read().await? == stored,
            "after storing {bytes} bytes, another client reads another value"
        );
        current = stored;
    }
    Ok(())
}

/// Two clients change the same value at once. Both must see the same winner, whose value is returned.
async fn race(one: &Setting<'_>, two: &Setting<'_>, expected: Option<&str>, round: u32) -> Verdict<String> {
    let values = ["one", "two"].map(|client| format!("{MARK}{} {round}", one.setup.name(client)));
    let (first, second) = try_join(one.swap(expected, &values[0]), two.swap(expected, &values[1])).await?;
    ensure!(first == second, "after a race, one client sees {first:?} and the other {second:?}");
    let winner = first.unwrap_or_default();
    ensure!(values.contains(&winner), "a race of {values:?} was won by {winner:?}");
    Ok(winner)
}
