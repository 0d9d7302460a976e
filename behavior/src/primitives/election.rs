//! Campaigns and their followers. The simulator checks how soon each change happens.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{Client, Leader, Role, Roles, Token, Wakeups};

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
    let leader = setup.within("the follower sees a leader", next_leader(&mut roles, None)).await??;
    ensure!((&*leader.address, leader.token) == ("a", first), "the term is {first}, and it sees {leader:?}");

    let next = tokio::spawn(async move { next_leader(&mut roles, Some(first)).await });
    if setup.info.wakeups == Wakeups::Push && setup.info.shared {
        setup.within("the follower waits for a notification", subscribed(&setup, &client)).await??;
    }
    let b = election.campaign("b")?;
    drop(a.resign().await);
    let second = setup.within("the second candidate leads", b.elected()).await??.token();
    let leader = setup.within("the follower sees the next leader", next).await???;
    ensure!(
        (&*leader.address, leader.token) == ("b", second),
        "the term is {second}, and it sees {leader:?}"
    );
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

async fn next_leader(roles: &mut Roles, after: Option<Token>) -> Verdict<Leader> {
    while let Some(role) = roles.next().await {
        if let Some(leader) = role?.leader().filter(|leader| Some(leader.token) != after) {
            return Ok(leader);
        }
    }
    Err(Failure::Violation("the follower's stream has ended".into()))
}
