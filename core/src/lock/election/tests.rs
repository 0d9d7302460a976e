use std::sync::Mutex;

use super::*;
use crate::observe::{Event, Observer, What};
use crate::{ClaimRef, Env, IfFree, Manner, Memory, NAME_BYTES_MAX};

const LONG: Duration = Duration::from_secs(3600);

/// Records `Role` and `TokenUnread`.
#[derive(Debug, Default)]
struct Events(Mutex<Vec<(String, What)>>);

impl Observer for Events {
    fn observe(&self, event: &Event<'_>) {
        if matches!(event.what, What::Role { .. } | What::TokenUnread) {
            self.0.lock().unwrap().push((event.name.to_string(), event.what));
        }
    }
}

fn client() -> (Client, Arc<Events>) {
    let events = Arc::new(Events::default());
    let client = Client::builder(Memory::new(Env::system())).ttl(LONG).observer(events.clone());
    (client.spawn().unwrap(), events)
}

#[tokio::test]
async fn observers_see_the_role_and_only_the_unread_token_of_the_election() {
    let (client, events) = client();
    let election = client.election("e").unwrap().fenced();
    let campaign = election.campaign("a").unwrap();
    drop(campaign.elected().await.unwrap());
    assert!(companion::Companion::of(&election).unwrap().has_writer().await);
    campaign.resign().await.unwrap();
    campaign.stand();
    assert!(campaign.elected().await.unwrap().token().get() > 0);
    let mut roles = campaign.roles();
    drop(campaign);
    while roles.next().await.is_some() {}

    let [follows, leads] = [false, true].map(|leader| What::Role { leader });
    let expected = [follows, leads, follows, What::TokenUnread, leads, follows, follows];
    assert_eq!(*events.0.lock().unwrap(), expected.map(|what| ("e".to_owned(), what)));
    assert_eq!(client.inspect(Query { limit: 9, ..Query::default() }).await.unwrap().queues, []);
}

#[tokio::test]
async fn a_campaign_waits_for_a_plain_candidate_and_knows_its_address() {
    // The longest name leaves no room for a companion lock.
    for name in ["e", &"e".repeat(NAME_BYTES_MAX)] {
        let election = client().0.election(name).unwrap();
        let plain = election.candidate("plain").lock().await.unwrap();
        let campaign = election.campaign("a").unwrap();
        let mut roles = campaign.roles();
        while roles.next().await.unwrap().unwrap().term() != Some(plain.token()) {}
        assert!(matches!(campaign.role(), Role::Candidate(Some(leader)) if &*leader.address == "plain"));
        drop(plain);
        campaign.elected().await.map(drop).unwrap();
        assert_eq!(campaign.role().leader(), election.leader().await.unwrap());
        assert!(election.candidate("plain").try_lock().await.if_free().unwrap().is_none());
    }
}

#[tokio::test]
async fn an_evicted_leader_is_elected_again() {
    let (client, _) = client();
    // The leader learns of the eviction from a renewal, which is due after a third of the TTL.
    let campaign = client.election("e").unwrap().ttl(Duration::from_secs(1)).campaign("a").unwrap();
    let first = campaign.elected().await.unwrap();
    client.unlock(ClaimRef { name: first.name().clone(), id: first.id() }, Manner::Evict).await.unwrap();
    first.ended().await;
    assert!(!first.is_current());
    assert!(campaign.elected().await.unwrap().token() > first.token());
}

#[tokio::test]
async fn a_shutdown_ends_the_campaign_with_an_error() {
    let (client, _) = client();
    let campaign = client.election("e").unwrap().campaign("a").unwrap();
    let term = campaign.elected().await.unwrap();
    client.shutdown(LONG).await.unwrap();
    assert!(!term.is_current() && matches!(campaign.role(), Role::Follower(None)));
    assert_eq!(campaign.elected().await.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(campaign.resign().await.unwrap_err().kind(), ErrorKind::Closed);
    let mut roles = campaign.roles();
    assert!(roles.next().await.unwrap().is_err() && roles.next().await.is_none());
}

#[tokio::test]
async fn bad_options_are_refused_before_the_campaign_starts() {
    let (client, events) = client();
    let election = client.election("e").unwrap();
    for (refused, words) in [
        (election.campaign(&"a".repeat(1025)), "over the limit of 1024"),
        (election.clone().ttl(Duration::ZERO).campaign("a"), "a TTL of"),
        (election.clone().grace(LONG).campaign("a"), "use at most 30m, or a longer TTL"),
        (std::thread::spawn(move || election.campaign("a")).join().unwrap(), "needs a tokio runtime"),
    ] {
        let error = refused.unwrap_err();
        assert!(error.kind() == ErrorKind::InvalidInput && error.to_string().contains(words), "{error}");
    }
    assert_eq!(*events.0.lock().unwrap(), []);
}

#[tokio::test]
async fn a_term_is_over_within_its_grace_period_before_its_task_has_run() {
    let campaign = client().0.election("e").unwrap().campaign("a").unwrap();
    let term = campaign.elected().await.unwrap();
    assert!(term.is_current());
    term.limit(LONG / 8, Duration::ZERO);
    assert!(term.is_valid() && !term.is_current());
}
