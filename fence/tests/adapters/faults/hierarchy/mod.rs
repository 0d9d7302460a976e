//! Stale nodes of a hierarchy on every fence, and the reports of their refusals.

mod contenders;
mod marks;
mod tower;

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use leasehold_core::observe::on_fence_refusal;
use leasehold_core::{Client, Env, Memory};
use leasehold_fence::{Error, Sequencer};

use crate::faults::finishes;

static REFUSALS: LazyLock<Mutex<HashMap<String, usize>>> = LazyLock::new(|| {
    on_fence_refusal(|name| *REFUSALS.lock().unwrap().entry(name.to_owned()).or_default() += 1);
    Mutex::default()
});

/// How many refusals were reported for this lock since the last call. Each test has its own names.
fn take_refusals(name: &str) -> usize {
    REFUSALS.lock().unwrap().remove(name).unwrap_or(0)
}

/// Checks that an access is refused, and that this is reported once.
async fn assert_refused<T, E: Debug>(who: &Sequencer, access: impl Future<Output = Result<T, Error<E>>>) {
    assert_eq!(take_refusals(who.name().as_str()), 0);
    let error = access.await.err().unwrap_or_else(|| panic!("{who} was admitted"));
    assert!(error.is_refusal(), "{who}: {error:?}");
    assert_eq!(take_refusals(who.name().as_str()), 1, "{who}");
}

/// Locks a node, once the previous holder's lease has expired, and pauses: nothing renews or releases its claims.
async fn paused_holder(engine: &Memory, root: &str, below: &str) -> Sequencer {
    let (client, driver) = Client::builder(engine.clone()).ttl(Duration::from_millis(50)).build().unwrap();
    let node = client.hierarchy(root).unwrap().node(&format!("{root}{below}")).unwrap();
    let guard = tokio::select! {
        guard = finishes(node.lock()) => guard.unwrap(),
        () = driver.run() => unreachable!("the client is still alive"),
    };
    let who = Sequencer::from(&guard);
    std::mem::forget(guard);
    who
}

/// Paused holders of a child, its parent and its root follow each other, and each one's fence stops the one before.
async fn each_holder_stops_the_previous<H, E: Debug>(
    root: &str,
    mut enter: impl AsyncFnMut(&Sequencer) -> Result<H, Error<E>>,
    mut write: impl AsyncFnMut(&mut H) -> Result<(), Error<E>>,
) {
    // On some engines each name counts by itself, so a child's high token must not stop a later parent.
    for text in [format!("exclusive:1/900:{root}/eu"), format!("exclusive:2:{root}")] {
        write(&mut enter(&text.parse().unwrap()).await.unwrap()).await.unwrap();
    }
    let engine = Memory::new(Env::system());
    let mut previous: Option<(Sequencer, H)> = None;
    for below in ["/eu/berlin", "/eu", "", "/eu/berlin", "/eu/berlin", ""] {
        let who = paused_holder(&engine, root, below).await;
        let mut entered = enter(&who).await.unwrap();
        if let Some((stale, handle)) = &mut previous {
            assert_refused(stale, write(handle)).await;
            assert_refused(stale, enter(stale)).await;
        }
        write(&mut entered).await.unwrap();
        previous = Some((who, entered));
    }
}

/// The same for a fence that is entered anew for each access.
async fn each_access_stops_the_previous<E: Debug>(
    root: &str,
    access: impl AsyncFn(&Sequencer) -> Result<(), Error<E>>,
) {
    let enter = async |who: &Sequencer| access(who).await.map(|()| who.clone());
    each_holder_stops_the_previous(root, enter, async |who: &mut Sequencer| access(who).await).await;
}
