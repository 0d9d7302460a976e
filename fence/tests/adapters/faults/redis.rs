//! Long commands, replicas, full servers and eviction.

use std::time::Duration;

use leasehold_fence::redis::{Script, enter};
use leasehold_testkit::redis::Redis;
use redis::Value;
use redis::aio::MultiplexedConnection;

use crate::faults::{assert_fails, holder};

pub(crate) async fn connect(url: &str) -> MultiplexedConnection {
    let timeout = Some(Duration::from_secs(60));
    let config =
        redis::AsyncConnectionConfig::new().set_response_timeout(timeout).set_connection_timeout(timeout);
    redis::Client::open(url).unwrap().get_multiplexed_async_connection_with_config(&config).await.unwrap()
}

#[tokio::test]
async fn a_long_command_has_the_same_result_as_without_the_fence() {
    let server = Redis::start().unwrap();
    let mut connection = connect(&server.url()).await;
    let mut entered = enter(holder("x", 1), connection.clone(), "{a}").await.unwrap();
    let scripts: [&[&str]; 5] = [
        &["RPUSHX", "RPUSH", "lpush", "LPUSHX", "LRANGE 0 -1"],
        &["SADD", "SMISMEMBER", "SREM"],
        &["HSET", "HMSET", "HMGET", "HDEL"],
        &["ZADD XX CH", "ZADD nx", "ZMSCORE", "ZREM"],
        &["PFADD", "PFCOUNT"],
    ];
    for (count, script) in
        [7_950, 8_000, 16_000].into_iter().flat_map(|count| scripts.map(|script| (count, script)))
    {
        for line in script {
            let mut words = line.split(' ').map(str::to_owned);
            let command = words.next().unwrap();
            let count = if matches!(command.as_str(), "LRANGE" | "PFCOUNT") { 0 } else { count };
            let arguments: Vec<String> = words.chain((0..count).map(|n| n.to_string())).collect();
            let fenced: Value = entered.command(&command, "{a}", &arguments).await.unwrap();
            let plain = redis::cmd(&command).arg("plain").arg(&arguments).query_async(&mut connection).await;
            assert!(fenced == plain.unwrap(), "{line} with {count} arguments");
        }
        server.command(["DEL", "{a}", "plain"]).unwrap();
    }
    let ones = vec!["1"; 8_000];
    assert_fails(entered.command::<()>("XADD", "{a}", ("*", &ones)).await, "at most 7950");
    assert_fails(entered.command::<()>("HSET", "{a}", (&ones, "odd")).await, "in pairs");
    assert_fails(entered.command::<()>("ZADD", "{a}", (&ones, "high", "member")).await, "`high`");
    assert!(!entered.del("{a}").await.unwrap());
}

#[tokio::test]
async fn a_script_takes_many_keys_and_arguments() {
    let server = Redis::start().unwrap();
    let mut entered = enter(holder("x", 1), connect(&server.url()).await, "{a}").await.unwrap();
    let keys: Vec<String> = (0..10_000).map(|n| format!("{{a}}{n}")).collect();
    let script = Script::new("return {#KEYS, #ARGV, KEYS[1], ARGV[1]}");
    let seen: (usize, usize, String, String) = entered.script(&script, &keys, &keys[1..]).await.unwrap();
    assert_eq!(seen, (10_000, 9_999, keys[0].clone(), keys[1].clone()));
}

#[tokio::test]
async fn a_replica_is_refused_even_if_it_is_writable() {
    let server = Redis::start().unwrap();
    let connection = connect(&server.url()).await;
    let mut entered = enter(holder("x", 1), connection.clone(), "a").await.unwrap();
    // The primary never answers, so the replica keeps its data.
    let primary = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    server.command(["REPLICAOF", "127.0.0.1", &primary.local_addr().unwrap().port().to_string()]).unwrap();
    for read_only in ["no", "yes"] {
        server.command(["CONFIG", "SET", "replica-read-only", read_only]).unwrap();
        assert_fails(entered.set("a", 1).await, "replica");
        assert_fails(entered.get::<Option<u32>>("a").await, "replica");
        assert_fails(enter(holder("x", 2), connection.clone(), "a").await, "replica");
    }
}

#[tokio::test]
async fn a_full_server_gives_its_reason_and_lets_the_holder_free_memory() {
    let server = Redis::start().unwrap();
    let connection = connect(&server.url()).await;
    let mut entered = enter(holder("x", 1), connection.clone(), "a").await.unwrap();
    entered.set("a", 1).await.unwrap();
    server.command(["CONFIG", "SET", "maxmemory", "1"]).unwrap();
    assert_fails(entered.set("a", 2).await, "maxmemory");
    assert_fails(enter(holder("x", 2), connection, "a").await, "maxmemory");
    assert_eq!(entered.get::<u32>("a").await.unwrap(), 1);
    assert!(entered.del("a").await.unwrap());
}

#[tokio::test]
async fn an_evicted_mark_does_not_admit_an_earlier_holder() {
    let server = Redis::builder().option("maxmemory-policy", "allkeys-lru").start().unwrap();
    let connection = connect(&server.url()).await;
    let mut old = enter(holder("x", 1), connection.clone(), "a").await.unwrap();
    enter(holder("x", 2), connection.clone(), "a").await.unwrap();
    server.command(["CONFIG", "SET", "maxmemory", "1"]).unwrap();
    while server.command(["DBSIZE"]).unwrap() != leasehold_testkit::redis::Reply::Int(0) {}
    server.command(["CONFIG", "SET", "maxmemory", "1gb"]).unwrap();
    assert_fails(old.set("a", "late").await, "mark is missing");
    assert_fails(enter(holder("x", 1), connection.clone(), "a").await, "allkeys-lru");
    server.command(["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]).unwrap();
    enter(holder("x", 3), connection, "a").await.unwrap();
}

#[tokio::test]
async fn a_user_who_may_not_run_info_is_still_fenced() {
    let server = Redis::start().unwrap();
    server.command(["ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-@dangerous"]).unwrap();
    let connection = connect(&format!("redis://app:secret@{}", server.addr())).await;
    let mut old = enter(holder("x", 1), connection.clone(), "a").await.unwrap();
    old.set("a", 1).await.unwrap();
    enter(holder("x", 2), connection, "a").await.unwrap();
    assert!(old.set("a", 2).await.unwrap_err().is_refusal());
}

#[tokio::test]
async fn a_foreign_value_in_the_key_of_the_mark_is_named() {
    let server = Redis::start().unwrap();
    server.command(["SET", "leasehold:fence:{a}:x", "text"]).unwrap();
    assert_fails(enter(holder("x", 1), connect(&server.url()).await, "a").await, "leasehold:fence:{a}:x");
}
