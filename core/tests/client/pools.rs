//! Pools over the memory engine.

use std::time::Duration;

use leasehold_core::{Client, Env, IfFree, Memory, Pool, PoolGuard};
use tokio::task::JoinHandle;

use crate::common::queue_lengths;

fn client() -> Client {
    Client::new(Memory::new(Env::system())).unwrap()
}

async fn until_claims(client: &Client, count: usize) {
    while queue_lengths(&**client.engine()).await.iter().sum::<usize>() != count {
        tokio::task::yield_now().await;
    }
}

fn wait(pool: &Pool) -> JoinHandle<PoolGuard> {
    let pool = pool.clone();
    tokio::spawn(async move { pool.lock().await.unwrap() })
}

#[tokio::test]
async fn members_are_mutexes_that_other_lists_and_operators_share() {
    let client = client();
    let _serviced = client.mutex("gpu/0").unwrap().lock().await.unwrap();
    let _other_kind = client.semaphore("gpu/1", 2).unwrap().acquire().await.unwrap();
    let (old, new) = (client.pool("gpu", 0..3).unwrap(), client.pool("gpu", 2..4).unwrap());
    let (two, three) = (old.lock().await.unwrap(), new.try_lock().await.unwrap());
    assert_eq!([two.member(), three.name().as_str()], ["2", "gpu/3"]);
    assert!(new.try_lock().await.if_free().unwrap().is_none());
    assert!(old.lock_within(Duration::from_millis(20)).await.if_free().unwrap().is_none());
    let token = two.token();
    two.release().await.unwrap();
    assert!(new.run(|member, lease| async move { member == "2" && lease.token() > token }).await.unwrap());
}

#[tokio::test]
async fn waiters_are_served_in_order_and_a_cancelled_one_leaves_nothing() {
    let client = client();
    let pools = [["a", "b"], ["b", "a"]].map(|members| client.pool("env", members).unwrap());
    let (_a, mut b) = (pools[0].lock().await.unwrap(), pools[0].lock().await.unwrap());
    let mut waiters = Vec::new();
    for nth in 0..4 {
        waiters.push(wait(&pools[nth % 2]));
        // The first is in both members' queues, and each is in the turnstile's.
        until_claims(&client, 5 + nth).await;
    }
    waiters.remove(0).abort();
    for waiter in waiters {
        b.release().await.unwrap();
        b = waiter.await.unwrap();
        assert_eq!(b.member(), "b");
    }
    until_claims(&client, 2).await;
}

#[tokio::test]
async fn of_two_members_that_are_granted_together_only_one_gets_the_minimum_hold() {
    let client = client();
    let both = client.all(["gpu/0", "gpu/1"]).unwrap().lock().await.unwrap();
    let pool = client.pool("gpu", 0..2).unwrap().at_least(Duration::from_secs(3600));
    let waiter = wait(&pool);
    until_claims(&client, 5).await;
    drop(both);
    let _held = waiter.await.unwrap();
    assert!(pool.try_lock().await.if_free().unwrap().is_some());
}

#[tokio::test]
async fn a_waiter_finds_any_member_of_the_largest_pool() {
    let client = client();
    let mut held = Vec::new();
    for name in Pool::names("id", 0..Pool::MEMBERS_MAX).unwrap() {
        held.push(client.mutex(name.as_str()).unwrap().lock().await.unwrap());
    }
    let waiter = wait(&client.pool("id", 0..Pool::MEMBERS_MAX).unwrap());
    while !queue_lengths(&**client.engine()).await.contains(&2) {
        tokio::task::yield_now().await;
    }
    drop(held.remove(777));
    assert_eq!(waiter.await.unwrap().member(), "777");
}

#[tokio::test]
async fn the_longest_member_works_and_an_endless_list_is_refused() {
    let pool = |bytes| client().pool("p", ["x".repeat(bytes)]);
    assert_eq!(pool(229).unwrap().lock().await.unwrap().name().as_str().len(), 231);
    assert!(pool(230).unwrap_err().to_string().contains("the limit is 231"));
    assert!(client().pool("p", 0..).unwrap_err().to_string().contains("at most 1,024"));
}
