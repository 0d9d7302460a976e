//! Campaigns and their followers. The simulator checks how soon each change happens.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{Client, Role, Roles, Token, Wakeups};

use super::processes::{held, holder};
use crate::setup::Setup;
use crate::test::{DEATHS_END, ONE_QUEUE, PROCESSES, Test, test};
use crate::verdict::{Failure, Verdict, ensure};

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test!("election", a_resignation_elects_the_next_candidate),
        test!("election", followers_see_each_leader).needs(&[ONE_QUEUE]),
        test!("election", a_killed_leader_is_replaced).needs(&[PROCESSES, DEATHS_END]),
    ]
}

/// The TTL outlasts the test, so only a resignation can end a term.
async fn a_resignation_elects_the_next_candidate(setup: Setup) -> Verdict {
    let (one, (two, seen)) = (setup.client().await?, setup.watched().await?);
    let name = setup.name("e");
    let a = one.election(&name)?.ttl(setup.endless()).campaign("a")?;
    let first = setup.within("the first candidate leads", a.elected()).await??;
    let b = two.election(&name)?.ttl(setup.endless()).campaign("b")?;
    setup.within("the second candidate waits", seen.queued(1)).await?;
    ensure!(matches!(b.role(), Role::Candidate(_)), "beside a leader, the role is {:?}", b.role());

    drop(a.resign().await);
    ensure!(!first.is_valid() && matches!(a.role(), Role::Follower(_)), "it resigned and is {:?}", a.role());
    let second = setup.within("the second candidate leads", b.elected()).await??;
    a.stand();
    drop(b);
    let third = setup.within("the first candidate leads again", a.elected()).await??;
    let terms = [first.token(), second.token(), third.token()];
    ensure!(terms.is_sorted_by(|a, b| a < b), "the terms are {terms:?}");
    drop(a);
    setup.emptied(&one).await
}

async fn followers_see_each_leader(setup: Setup) -> Verdict {
    let (client, follower) = (setup.client().await?, setup.client().await?);
    let name = setup.name("e");
    let election = client.election(&name)?.ttl(setup.endless());
    let a = election.campaign("a")?;
    let first = setup.within("the first candidate leads", a.elected()).await??.token();
    let mut roles = follower.election(&name)?.follow();
    setup.within("the follower sees a leader", sees(&setup, &mut roles, "a", first)).await??;

    if setup.info.wakeups == Wakeups::Push && setup.info.shared {
        let waits = setup.within("the follower waits for a notification", subscribed(&setup, &client));
        tokio::select! {
            waits = waits => waits??,
            () = async { while roles.next().await.is_some() {} } => return Err(ended()),
        }
    }
    let b = election.campaign("b")?;
    drop(a.resign().await);
    let second = setup.within("the second candidate leads", b.elected()).await??.token();
    setup.within("the follower sees the next leader", sees(&setup, &mut roles, "b", second)).await??;
    drop(roles);
    drop((a, b));
    setup.emptied(&client).await
}

/// If the engine notices a death, the dead leader's TTL outlasts the test.
async fn a_killed_leader_is_replaced(setup: Setup) -> Verdict {
    let (client, seen) = setup.watched().await?;
    let ttl = if setup.info.notices_death { setup.endless() } else { Duration::from_secs(1) };
    let mut worker = holder(&setup, ttl, Duration::ZERO)?;
    let killed = held(&mut worker).await?;
    let campaign = client.election(&setup.name("m"))?.campaign("a")?;
    tokio::select! {
        waits = setup.within("the candidate waits", seen.queued(1)) => waits?,
        // On a stalled machine, the worker's short lease may have expired already.
        term = campaign.elected() => drop(term?),
    }
    worker.kill()?;
    let term = setup.within("the candidate leads", campaign.elected()).await??.token();
    ensure!(term > killed, "the term {term} follows {killed}");
    drop(campaign);
    setup.emptied(&client).await
}

/// Resolves when a reader waits for the companion lock.
async fn subscribed(setup: &Setup, client: &Client) -> Verdict {
    let probe = setup.probe_of(Arc::clone(client.engine()), setup.env.clone());
    loop {
        let mut companions = probe.queues().await?.into_iter().filter(|queue| queue.name.is_companion());
        if companions.any(|queue| queue.claims.iter().any(|claim| claim.weight == 1 && claim.token.is_none()))
        {
            return Ok(());
        }
        probe.pause().await;
    }
}

/// Resolves when the follower reports this leader with this term.
async fn sees(setup: &Setup, roles: &mut Roles, address: &str, term: Token) -> Verdict {
    loop {
        let role = roles.next().await.ok_or_else(ended)??;
        let Some(leader) = role.leader().filter(|leader| &*leader.address == address) else { continue };
        if leader.token == term {
            return Ok(());
        }
        // The nodes of a quorum show their own tokens until they have accepted the leader's.
        ensure!(setup.info.majority && leader.token < term, "the term is {term}, and it sees {leader:?}");
    }
}

fn ended() -> Failure {
    Failure::Violation("the follower's stream has ended".into())
}
