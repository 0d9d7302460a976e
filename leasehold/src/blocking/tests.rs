use std::time::Duration;

use crate::job::{End, Ran, Run};
use crate::{ClaimRef, ErrorKind, IfFree, Manner, Query};

#[test]
fn a_node_excludes_its_parent() {
    let tree = super::connect("memory:").unwrap().hierarchy("w").unwrap();
    let (parent, child) = (tree.node("w").unwrap(), tree.node("w/eu").unwrap());
    let inside = child.run(|lease| (lease.ancestors().len(), parent.try_lock().if_free().unwrap().is_none()));
    assert_eq!(inside.unwrap(), (1, true));
    assert!(parent.try_lock().if_free().unwrap().is_some());
}

#[test]
fn cached_reads_share_a_claim_that_is_released_in_the_background() {
    let prices = super::connect("memory:").unwrap().rwlock("prices").unwrap();
    let forever = prices.clone().cached(Duration::MAX);
    let id = forever.read().unwrap().id();
    assert_eq!(forever.read().unwrap().id(), id);
    drop(forever);
    let brief = prices.clone().cached(Duration::from_millis(10));
    drop(brief.read().unwrap());
    assert!(prices.write_within(Duration::from_secs(60)).if_free().unwrap().is_some());
}

#[test]
fn a_job_is_retried_until_it_succeeds_and_its_work_may_block() {
    let locks = super::connect("memory:").unwrap();
    let job = locks.job("report").unwrap().once_per(Duration::from_secs(3600));
    assert!(matches!(job.run(|_| Err::<(), _>(7)).unwrap(), Ran::Here { output: Err(7), unrecorded: None }));
    let ran = job.run(|lease| {
        let other = job.clone().timeout(Duration::ZERO).run(|_| Err::<(), ()>(()));
        assert!(matches!(other.unwrap(), Ran::Elsewhere(run) if run.token() == lease.token()));
        Ok::<_, ()>(lease.token())
    });
    let Ran::Here { output: Ok(token), unrecorded: None } = ran.unwrap() else { panic!("it has not run") };
    assert!(matches!(job.run(|_| Ok::<_, ()>(())).unwrap(), Ran::Elsewhere(run) if run.token() == token));
    let ends: Vec<_> = job.history().unwrap().runs().iter().map(Run::end).collect();
    assert_eq!(ends, [Some(End::Failed), Some(End::Succeeded)]);
    assert_eq!(locks.jobs(Query { limit: 9, ..Query::default() }, None).unwrap().jobs.len(), 1);
    assert!(job.forget().unwrap() && job.history().unwrap().runs().is_empty());
}

#[test]
fn a_job_that_outlasts_its_lock_is_recorded_as_lost() {
    let locks = super::connect("memory:").unwrap();
    let job = locks.job("report").unwrap().once_for("v1").at_most_once().ttl(Duration::from_secs(6));
    let lost = job.run(|lease| {
        locks.runtime.block_on(async {
            let claim = ClaimRef { name: lease.name().clone(), id: lease.id() };
            locks.client.unlock(claim, Manner::Evict).await.unwrap();
            lease.lost().await;
        });
        Ok::<_, ()>(())
    });
    assert_eq!(lost.unwrap_err().kind(), ErrorKind::Lost);
    let again = job.run(|_| Ok::<_, ()>(())).unwrap();
    assert!(matches!(again, Ran::Elsewhere(run) if run.end() == Some(End::LockLost)));
}

#[test]
fn a_scheduled_job_gets_its_time_and_limits_its_attempts() {
    let calendar = crate::job::Calendar::new("0 12 29 2 *", Some("UTC")).unwrap();
    let job = super::connect("memory:").unwrap().job("report").unwrap().schedule(calendar).attempts(1);
    let fail = || job.run_scheduled(|_, time| Err::<(), _>(time));
    assert!(matches!(fail(), Ok(Ran::Here { output: Err(Some(_)), .. })));
    assert_eq!(fail().unwrap_err().kind(), ErrorKind::Refused);
}

#[test]
fn a_pool_gives_each_holder_another_member() {
    let pool = super::connect("memory:").unwrap().pool("gpu", 0..2).unwrap();
    let first = pool.lock().unwrap();
    assert_eq!(first.member(), "0");
    assert!(pool.run(|member, _| member == "1" && pool.try_lock().if_free().unwrap().is_none()).unwrap());
    first.release().unwrap();
}
